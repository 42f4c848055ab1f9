//! Reduces the library's errors to a cause and a remedy.
//!
//! Of a response body, only the error code is reported: the rest may repeat keys and tokens.

use std::error::Error;

use object_store::RetryError;

/// The remedy for missing credentials.
pub const SET_KEYS: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
/// The remedy for a server that does not respond.
pub const CHECK_NETWORK: &str = "check the server, the network and AWS_ENDPOINT_URL";

/// Returns whether the server said that the object is absent. A status of 404 is not enough, since
/// a missing bucket or a misconfigured proxy causes it too.
pub fn is_missing_object(error: &object_store::Error) -> bool {
    response(error) == Some((404, "NoSuchKey"))
}

/// Describes a failed request in one line.
pub fn describe(error: object_store::Error) -> String {
    let cause = root_cause(&error);
    let (what, remedy) = match response(&error) {
        Some((status, code)) => explain(status, code),
        None if cause.contains("certificate") => {
            ("the server is not trusted", "check its name, or give its CA in SSL_CERT_FILE")
        }
        None if cause.contains("redirect") => return "wrong region; set AWS_REGION".to_owned(),
        // Garage refuses a large upload this way.
        None if cause.contains("Broken pipe") || cause.contains("reset by peer") => {
            ("the server closed the connection", "check it, and the bucket's permissions and quota")
        }
        None if causes(&error).any(|cause| cause.is::<reqwest::Error>()) => {
            ("the server is unreachable", CHECK_NETWORK)
        }
        None => ("unexpected response", "check that AWS_ENDPOINT_URL is an S3 server"),
    };
    format!("{what} ({cause}); {remedy}")
}

fn explain(status: u16, code: &str) -> (&'static str, &'static str) {
    match (status, code) {
        (_, "NoSuchBucket") => ("no such bucket", "create it, or correct the URL"),
        (_, "AuthorizationHeaderMalformed" | "PermanentRedirect" | "InvalidRegion") => {
            ("wrong region", "set AWS_REGION")
        }
        (_, "RequestTimeTooSkewed") => ("the server's time differs", "synchronize the clocks"),
        (_, "ExpiredToken" | "InvalidToken") => ("access denied", "renew AWS_SESSION_TOKEN"),
        (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch") => {
            ("access denied", "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
        }
        (401 | 403, _) => ("access denied", "check the credentials and their permissions"),
        _ if status == 507 || code.contains("Quota") => {
            ("the bucket is full", "add space, or lower --keep")
        }
        (429 | 500.., _) => ("the server is failing or overloaded", "check it, or retry later"),
        _ => ("the request was refused", "check AWS_ENDPOINT_URL and the bucket's settings"),
    }
}

/// Returns the server's status and error code, or else the innermost error.
pub fn root_cause(error: &object_store::Error) -> String {
    let text = match response(error) {
        Some((status, code)) => format!("HTTP {status} {code}"),
        None => causes(error).last().unwrap_or(error).to_string(),
    };
    text.trim().chars().take_while(|c| !c.is_control()).take(160).collect()
}

/// Returns the HTTP status and S3's error code, which is empty if the body has none.
fn response(error: &object_store::Error) -> Option<(u16, &str)> {
    let failed = causes(error).find_map(|cause| cause.downcast_ref::<RetryError>())?;
    let code = failed.body().and_then(|body| body.split_once("<Code>")?.1.split('<').next());
    Some((failed.status()?.as_u16(), code.unwrap_or_default()))
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &dyn Error), |&error| error.source())
}
