//! Classifies the errors of libraries, and turns each into one line for operators.

use quorate_backup::storage::StorageError;
use std::error::Error;
use std::io::{self, ErrorKind};

/// A part of a library's error message, and the advice that is appended to such a message.
const ADVICE: [(&str, &str); 7] = [
    ("InvalidObjectState", ARCHIVED),
    ("BlobArchived", ARCHIVED),
    ("InvalidRequest", "A bucket with Object Lock needs AWS_CHECKSUM_ALGORITHM=sha256"),
    ("MaxVersionsExceeded", "Let the bucket expire noncurrent versions"),
    ("UnknownIssuer", "Name the object store's CA in SSL_CERT_FILE"),
    ("URL scheme is not allowed", "Without TLS, set AWS_ALLOW_HTTP=true, or the same with GOOGLE or AZURE"),
    ("failed to parse header value", "A credential has a character that HTTP does not allow, such as a line break"),
];
const ARCHIVED: &str = "The object is in an archive tier: restore it with the storage's own tool";

/// Classifies an error of `object_store`.
pub(crate) fn from_object_store(what: &str, error: &object_store::Error) -> StorageError {
    use object_store::Error::{AlreadyExists, PermissionDenied, Unauthenticated};
    // Azure answers the read of an archived object with 409.
    let is_refusal = matches!(error, PermissionDenied { .. } | Unauthenticated { .. } | AlreadyExists { .. });
    if is_refusal { refused(what, error) } else { StorageError::Unavailable(text(what, error)) }
}

/// Classifies an error of the file system.
pub(crate) fn from_io(what: &str, error: &io::Error) -> StorageError {
    let is_refusal =
        matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem | ErrorKind::StorageFull);
    if is_refusal { refused(what, error) } else { StorageError::Unavailable(text(what, error)) }
}

/// An error that a retry will not fix.
pub(crate) fn refused(what: &str, error: &dyn Error) -> StorageError {
    StorageError::Refused(text(what, error))
}

/// Formats an error and its causes as one line. The object store may have put any bytes into them.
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
