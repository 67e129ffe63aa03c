//! Derives the ETag of a multipart upload from the ETags of its parts. A copied part shares its blocks without being
//! read, so its MD5 can be unknown.

use data_encoding::HEXLOWER;

use crate::checksum::Digester;

/// Returns the ETag for the copy of one part of the object that has the ETag `source`.
pub(super) fn of_shared_part(source: &str, number: usize) -> String {
    format!("{source}-{number}")
}

/// Returns the MD5 of the parts' MD5s, followed by the number of parts. If that is unknown, the result is too short for
/// an MD5 and ends with `-1`, so that no client compares it with one.
pub(super) fn of_upload(parts: &[&str]) -> String {
    if let [first, _, ..] = parts
        && let Some((source, _)) = first.rsplit_once('-')
        && source.ends_with(&format!("-{}", parts.len()))
        && parts.iter().zip(1..).all(|(part, number)| *part == of_shared_part(source, number))
    {
        return source.to_owned();
    }
    let (mut digester, mut is_known) = (Digester::new(None), true);
    for part in parts {
        let md5 = HEXLOWER.decode(part.as_bytes());
        is_known &= md5.is_ok();
        digester.update(md5.as_deref().unwrap_or(part.as_bytes()));
    }
    let hash = HEXLOWER.encode(&digester.finish().md5);
    if is_known { format!("{hash}-{}", parts.len()) } else { format!("{}-1", &hash[..24]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_all_parts_of_one_object_in_their_order_have_its_etag() {
        assert_eq!(of_upload(&["0a-2-1", "0a-2-2"]), "0a-2");
        for parts in [&["0a-2-2", "0a-2-1"][..], &["0a-2-1"], &["0a-2-1", "0b-2-2"], &["0a-2-1", "0b"], &["0a-1-1"]] {
            let etag = of_upload(parts);
            assert!(etag.len() == 26 && etag.ends_with("-1"), "{parts:?}: {etag}");
        }
    }
}
