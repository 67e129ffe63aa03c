//! Stores the body of a request as an object.

use bytes::Bytes;
use futures::{Stream, TryStreamExt};

use super::label::Label;
use super::metadata::Metadata;
use super::publish::{DIRECTORIES_HAVE_NO_DATA, Destination};
use super::staging::Staged;
use crate::checksum::{Algorithm, Digester, Digests};
use crate::failure::{Result, refuse};

/// Stores a stream, and returns the label of the new object. Nothing is published if the stream or `verify` fails.
pub(crate) async fn store(
    destination: &Destination<'_>,
    mut body: impl Stream<Item = Result<Bytes>> + Unpin,
    algorithm: Option<Algorithm>,
    metadata: &Metadata,
    verify: impl FnOnce(&Digests) -> Result<()>,
) -> Result<Label> {
    if destination.key.is_directory {
        while let Some(piece) = body.try_next().await? {
            if !piece.is_empty() {
                refuse!(InvalidArgument, "{DIRECTORIES_HAVE_NO_DATA}");
            }
        }
        let digests = Digester::new(algorithm).finish();
        verify(&digests)?;
        destination.publish_directory(metadata).await?;
        return Ok(Label::new(digests));
    }
    let (staged, digests) = Staged::receive(body, algorithm, destination.create_file()).await?;
    verify(&digests)?;
    let label = Label::new(digests);
    destination.publish(staged.content(), metadata.xattrs(), label.encode()).await?;
    Ok(label)
}
