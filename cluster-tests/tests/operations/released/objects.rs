//! Checks the access keys, the buckets, the object and the unfinished upload that releases have stored since 0.3.0.

use cairn_cluster_tests::harness::{DevCluster, S3Connection, S3Key, wait_until};
use serde_json::Value;

use super::BOUND;

pub(super) fn check(cluster: &DevCluster, handles: &Value) {
    let gateway = cluster.start_s3().address;
    let key = |name: &str| serde_json::from_value::<S3Key>(handles["keys"][name].clone()).expect("a key");
    let (writer, reader) = (key("writer"), key("reader"));
    let text = |name: &str| handles[name].as_str().expect("a string");

    assert_eq!(reader.request(gateway, "GET", "/lake/a/object", "").success(), "an object\n");
    reader.request(gateway, "PUT", "/lake/new", "x").assert_error(403, "AccessDenied");
    let listed = reader.request(gateway, "GET", "/lake/", "").success();
    assert!(listed.contains(text("object_etag").trim_matches('"')) && !listed.contains("unfinished"), "{listed}");

    // The signature covers the parameters of an upload, and the other parameters follow them.
    let continue_upload = |method: &str, parameters: &str, body: &str| {
        let path = format!("/lake/unfinished?{parameters}uploadId={}", text("upload"));
        let head = writer.head(method, &path, body.len()).replacen("?AWSAccessKeyId", "&AWSAccessKeyId", 1);
        let mut connection = S3Connection::open(gateway);
        connection.send(&format!("{head}\r\n{body}"));
        connection.response().success()
    };
    continue_upload("PUT", "partNumber=2&", "part two\n");
    let parts = continue_upload("GET", "", "");
    let etags = Vec::from_iter(parts.split("<ETag>").skip(1).filter_map(|rest| rest.split('<').next()));
    assert!(etags.len() == 2 && etags[0].contains(text("part_etag").trim_matches('"')), "{parts}");
    let part = |(etag, number)| format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    let parts = String::from_iter(etags.into_iter().zip(1_u32..).map(part));
    continue_upload("POST", "", &format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"));
    let object = reader.request(gateway, "GET", "/lake/unfinished", "").success();
    assert!(object == "part one\n".repeat(600_000) + "part two\n", "the object has other bytes");
}

/// The bucket `site` lets everybody read `public/`, and its lifecycle rule deletes the objects in `tmp/` after a day of
/// two seconds. The key `writer` may not create buckets.
pub(super) fn check_settings(cluster: &DevCluster, handles: &Value) {
    let (gateway, site) = (cluster.start_s3().address, cluster.mount(1).join("site"));
    let writer: S3Key = serde_json::from_value(handles["keys"]["writer"].clone()).expect("a key");
    writer.request(gateway, "PUT", "/another/", "").assert_error(403, "AccessDenied");

    writer.request(gateway, "PUT", "/site/tmp/object", "x").success();
    wait_until("the object to expire", BOUND, || !site.join("tmp/object").try_exists().expect("stat"));
    assert!(site.join("private").exists(), "the rule has deleted an object outside its prefix");

    let get_anonymously = |key: &str| {
        let mut connection = S3Connection::open(gateway);
        connection.send(&format!("GET /site/{key} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"));
        connection.response()
    };
    assert_eq!(get_anonymously("public/page").success(), "public\n");
    get_anonymously("private").assert_error(403, "AccessDenied");
}
