//! Explains why a connection failed, with a message that tells the user what to do. A rejected certificate causes a TLS
//! alert (RFC 8446, section 6), which QUIC reports as the error code 0x100 plus the alert number. In TLS 1.3, the
//! server's rejection of the client's certificate arrives after the client considers the connection established.

use quinn::ConnectionError;

use crate::transport::incompatibility::{self, INCOMPATIBLE};

/// The kind of connection failure, from the caller's point of view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// A certificate was rejected, so retrying does not help.
    Identity(String),
    /// The peer speaks another protocol.
    Protocol(String),
    /// Any other failure.
    Broken(String),
}

/// The explanation of a connection that the server has refused at a limit, without reading any request.
pub(super) const TOO_MANY: &str = "it has too many connections; run fewer commands or clients at the same time";

const CRYPTO: std::ops::Range<u64> = 0x100..0x200;
/// The error code of the alert `no_application_protocol`.
const NO_COMMON_PROTOCOL: u64 = CRYPTO.start + 120;

/// Explains why a connection was closed.
pub(super) fn explain(error: &ConnectionError) -> Refusal {
    match error {
        ConnectionError::ApplicationClosed(close) if close.reason.starts_with(INCOMPATIBLE.as_bytes()) => {
            Refusal::Protocol(String::from_utf8_lossy(&close.reason).into_owned())
        }
        ConnectionError::ConnectionClosed(close) if u64::from(close.error_code) == NO_COMMON_PROTOCOL => {
            Refusal::Protocol(incompatibility::of_server(None))
        }
        ConnectionError::TransportError(e) if u64::from(e.code) == NO_COMMON_PROTOCOL => {
            Refusal::Protocol(incompatibility::of_caller(None))
        }
        // This side detected the problem.
        ConnectionError::TransportError(e) if CRYPTO.contains(&u64::from(e.code)) => {
            Refusal::Identity(local(u64::from(e.code) - CRYPTO.start, &e.reason))
        }
        // The peer detected the problem.
        ConnectionError::ConnectionClosed(close) if CRYPTO.contains(&u64::from(close.error_code)) => {
            let text = String::from_utf8_lossy(&close.reason);
            Refusal::Identity(remote(u64::from(close.error_code) - CRYPTO.start, &text))
        }
        ConnectionError::ApplicationClosed(close) if close.error_code == super::CLOSE_NOBODY => {
            Refusal::Identity(format!("it reports: {}", String::from_utf8_lossy(&close.reason)))
        }
        ConnectionError::ApplicationClosed(close) if close.error_code == super::CLOSE_REVOKED => Refusal::Identity(
            "this process's certificate was revoked; if that was a mistake, issue a new one with cairnctl".to_owned(),
        ),
        ConnectionError::ApplicationClosed(close) if close.reason == super::NO_ROOM => {
            Refusal::Broken(TOO_MANY.to_owned())
        }
        ConnectionError::ApplicationClosed(close) => {
            Refusal::Broken(format!("it closed the connection: {}", String::from_utf8_lossy(&close.reason)))
        }
        ConnectionError::Reset => Refusal::Broken("it was restarted and no longer knows the connection".to_owned()),
        ConnectionError::TimedOut => Refusal::Broken("it is unresponsive".to_owned()),
        other => Refusal::Broken(other.to_string()),
    }
}

const ANOTHER_CLUSTER: &str = "its certificate was issued by another cluster's certificate authority; check the \
     address, and that `ca` in [identity] is this cluster's";

fn local(alert: u64, text: &str) -> String {
    let advice = if text.contains("UnknownIssuer") || text.contains("BadSignature") {
        ANOTHER_CLUSTER
    } else if text.contains("not valid for name") || text.contains("NotValidForName") {
        "its certificate is for another role or cluster; check that the address belongs to the right kind of server"
    } else if text.contains("expired") || text.contains("Expired") || alert == 45 {
        "its certificate has expired or the clocks differ; issue a new one with cairnctl, or set the clocks"
    } else if text.contains("NotValidYet") || text.contains("not valid yet") {
        "its certificate is not valid yet; set the clocks"
    } else if text.contains("sent no certificates") || alert == 116 {
        "it presented no certificate; give it a certificate of this cluster ([identity] in its configuration)"
    } else {
        return format!("TLS failed: {text}");
    };
    format!("{advice} ({text})")
}

fn remote(alert: u64, text: &str) -> String {
    let advice = match alert {
        48 => {
            "it does not trust the issuing authority of this process's certificate, so the certificate belongs to \
             another cluster; use a certificate that this cluster issued (cairnctl)"
        }
        116 => "it demands a certificate and this process presented none; set [identity] in the configuration",
        45 => {
            "this process's certificate has expired, or the clocks differ; issue a new one with cairnctl, or set the clocks"
        }
        42 | 43 | 46 | 51 => "it does not accept this process's certificate; issue a new one with cairnctl",
        _ => "TLS failed",
    };
    format!("{advice} (alert {alert}{}{text})", if text.is_empty() { "" } else { ": " })
}
