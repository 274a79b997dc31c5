//! Classifies the errors of libraries, and turns each into one line for operators.

use quorate_backup::storage::StorageError;
use std::error::Error;
use std::io::{self, ErrorKind};

/// A sign in an error's text, and the step that helps.
const ADVICE: [(&str, &str); 6] = [
    ("InvalidObjectState", ARCHIVED),
    ("BlobArchived", ARCHIVED),
    ("InvalidRequest", "A bucket with Object Lock needs AWS_CHECKSUM_ALGORITHM=sha256"),
    ("MaxVersionsExceeded", "Let the bucket expire noncurrent versions"),
    ("UnknownIssuer", "Name the object store's CA in SSL_CERT_FILE"),
    ("URL scheme is not allowed", "Without TLS, set AWS_ALLOW_HTTP=true, or the same with GOOGLE or AZURE"),
];
const ARCHIVED: &str = "The object is in an archive tier: restore it with the storage's own tool";

/// An error of the storage.
pub(crate) fn of_storage(what: &str, error: &object_store::Error) -> StorageError {
    use object_store::Error::{AlreadyExists, PermissionDenied, Unauthenticated};
    // Azure answers the read of an archived object with 409.
    let is_refusal = matches!(error, PermissionDenied { .. } | Unauthenticated { .. } | AlreadyExists { .. });
    if is_refusal { refused(what, error) } else { StorageError::Unavailable(text(what, error)) }
}

/// An error of a directory.
pub(crate) fn of_directory(what: &str, error: &io::Error) -> StorageError {
    let is_refusal =
        matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem | ErrorKind::StorageFull);
    if is_refusal { refused(what, error) } else { StorageError::Unavailable(text(what, error)) }
}

/// An error that no further attempt will end.
pub(crate) fn refused(what: &str, error: &dyn Error) -> StorageError {
    StorageError::Refused(text(what, error))
}

/// The error with its causes. A storage may have put any bytes into it.
fn text(what: &str, error: &dyn Error) -> String {
    let mut text = format!("{what}: {error}");
    for cause in std::iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    if let Some((_, advice)) = ADVICE.iter().find(|(sign, _)| text.contains(sign)) {
        text = format!("{text}. {advice}");
    }

    let words = text.split(|character: char| character.is_whitespace() || character.is_control());
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}
