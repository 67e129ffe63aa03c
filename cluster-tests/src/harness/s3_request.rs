//! S3 requests over a plain socket, for tests that control every byte and every pause. The requests are presigned with
//! signature version 2, which covers neither the host nor the body.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, SystemTime};

use aws_lc_rs::hmac;
use data_encoding::BASE64;
use serde::Deserialize;

/// The longest wait for the gateway.
const BOUND: Duration = Duration::from_secs(60);

/// An access key.
#[derive(Clone, Debug, Deserialize)]
pub struct S3Key {
    /// The ID.
    pub id: String,
    /// The secret.
    pub secret: String,
}

/// A response of a gateway.
#[derive(Debug)]
pub struct S3Response {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: String,
}

/// A connection to a gateway.
pub struct S3Connection(pub BufReader<TcpStream>);

impl S3Key {
    /// Returns a path with a query that authorizes one method for an hour.
    pub fn presign(&self, method: &str, path: &str) -> String {
        let expires = SystemTime::UNIX_EPOCH.elapsed().expect("the clock is set").as_secs() + 3600;
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, self.secret.as_bytes());
        let signature = BASE64.encode(hmac::sign(&key, format!("{method}\n\n\n{expires}\n{path}").as_bytes()).as_ref());
        let signature = signature.replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
        format!("{path}?AWSAccessKeyId={}&Expires={expires}&Signature={signature}", self.id)
    }

    /// Returns the request line and the headers of a request with a body of this length, without the final empty line.
    pub fn head(&self, method: &str, path: &str, length: usize) -> String {
        format!("{method} {} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {length}\r\n", self.presign(method, path))
    }

    /// Makes a request on a new connection.
    pub fn request(&self, gateway: SocketAddr, method: &str, path: &str, body: &str) -> S3Response {
        S3Connection::open(gateway).request(self, method, path, body)
    }
}

impl S3Response {
    /// Checks that the response is this error.
    #[track_caller]
    pub fn assert_error(&self, status: u16, code: &str) {
        assert!(self.status == status && self.body.contains(&format!("<Code>{code}</Code>")), "{self:?}");
    }

    /// Checks that the request has succeeded, and returns the body.
    #[track_caller]
    pub fn success(self) -> String {
        assert!((200..300).contains(&self.status), "{self:?}");
        self.body
    }
}

impl S3Connection {
    /// Connects to a gateway.
    pub fn open(gateway: SocketAddr) -> Self {
        let stream = TcpStream::connect(gateway).expect("the gateway listens");
        stream.set_read_timeout(Some(BOUND)).and_then(|()| stream.set_nodelay(true)).expect("socket options");
        Self(BufReader::new(stream))
    }

    /// Sends text.
    pub fn send(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).expect("the gateway reads");
    }

    /// Sends a whole request, and reads its response.
    pub fn request(&mut self, key: &S3Key, method: &str, path: &str, body: &str) -> S3Response {
        self.send(&format!("{}\r\n{body}", key.head(method, path, body.len())));
        self.response()
    }

    /// Reads the status line and the headers of a response. Returns the status and the length of the body.
    pub fn response_head(&mut self) -> (u16, usize) {
        let lines = (&mut self.0).lines().map(|line| line.expect("a response").to_lowercase());
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let status = head.first().and_then(|line| line.split(' ').nth(1)?.parse().ok()).expect("a status");
        assert!(!head.iter().any(|line| line.starts_with("transfer-encoding")), "{head:?}");
        (status, head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).unwrap_or(0))
    }

    /// Reads a response.
    pub fn response(&mut self) -> S3Response {
        let (status, length) = self.response_head();
        let mut body = vec![0; length];
        self.0.read_exact(&mut body).expect("the whole body");
        S3Response { status, body: String::from_utf8_lossy(&body).into_owned() }
    }

    /// Waits until the gateway closes the connection, and returns the number of bytes that arrived until then.
    pub fn wait_for_close(&mut self) -> usize {
        let mut rest = Vec::new();
        if let Err(error) = self.0.read_to_end(&mut rest) {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "the connection stays open");
        }
        rest.len()
    }
}
