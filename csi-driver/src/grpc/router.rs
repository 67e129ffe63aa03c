//! Maps the paths of methods to their handlers, and serves them on a socket.

use std::collections::HashMap;
use std::future::ready;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes};
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use prost::{DecodeError, Message};
use tokio::net::UnixListener;
use tokio::task::JoinHandle;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, UnaryService};
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use super::authority;
use crate::socket;

/// Starts a call with an encoded request. The code of gRPC sees only bytes, so it is compiled once for all methods.
type Handler = Arc<dyn Fn(Bytes) -> Result<BoxFuture<'static, Result<Vec<u8>, Status>>, DecodeError> + Send + Sync>;

/// The methods of a server. Any other method gives `Unimplemented`.
#[derive(Clone, Default)]
pub(crate) struct Router(Arc<HashMap<&'static str, Handler>>);

impl Router {
    /// Adds a method. Its handler runs to completion even if the caller stops waiting, so it is never canceled between
    /// two changes.
    pub(crate) fn route<S, Q, R, F>(mut self, path: &'static str, state: &Arc<S>, handler: fn(Arc<S>, Q) -> F) -> Self
    where
        S: Send + Sync + 'static,
        Q: Message + Default + 'static,
        R: Message + 'static,
        F: Future<Output = Result<R, Status>> + Send + 'static,
    {
        let state = state.clone();
        let method: Handler = Arc::new(move |request| {
            let call = handler(state.clone(), Q::decode(request)?);
            Ok(call.map_ok(|response| response.encode_to_vec()).boxed())
        });
        Arc::make_mut(&mut self.0).insert(path, method);
        self
    }

    /// Adds a method that always returns the same response.
    pub(crate) fn constant<R: Message + Clone + 'static>(self, path: &'static str, response: R) -> Self {
        self.route(path, &Arc::new(response), |response: Arc<R>, (): ()| ready(Ok(R::clone(&response))))
    }

    /// Serves the connections of a socket in the background.
    pub(crate) fn serve(self, listener: UnixListener) -> JoinHandle<()> {
        let connections = futures::stream::unfold(listener, |listener| async move {
            let connection = authority::replace_in(socket::accept(&listener).await);
            Some((Ok::<_, !>(connection), listener))
        });
        cairn_runtime::task::spawn(async move {
            if let Err(error) = Server::builder().serve_with_incoming(self, connections).await {
                tracing::error!(%error, "the gRPC server has stopped");
            }
        })
    }
}

impl Service<http::Request<Body>> for Router {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let path = request.uri().path();
        let Some((&path, handler)) = self.0.get_key_value(path) else {
            return ready(Ok(Status::unimplemented(format!("this socket does not serve {path}")).into_http())).boxed();
        };
        let unary = Unary { path, handler: handler.clone() };
        async move { Ok(Grpc::new(Unchanged).unary(unary, request).await) }.boxed()
    }
}

/// One call of a method.
struct Unary {
    path: &'static str,
    handler: Handler,
}

tokio::task_local! {
    /// Refers to a value that exists for as long as the caller of a method waits.
    static CALLER: Weak<()>;
}

/// Returns whether the result of the current method can no longer reach its caller.
pub(crate) fn caller_has_left() -> bool {
    CALLER.try_with(|caller| caller.strong_count() == 0).unwrap_or(false)
}

impl UnaryService<Bytes> for Unary {
    type Response = Vec<u8>;
    type Future = BoxFuture<'static, Result<Response<Vec<u8>>, Status>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let (method, call) = (self.path, (self.handler)(request.into_inner()));
        let log = move |status: &Status| tracing::warn!(method, code = ?status.code(), "{:?}", status.message());
        let waiting = Arc::new(());
        let task = call.map(|call| CALLER.scope(Arc::downgrade(&waiting), call.inspect_err(log)));
        let task = task.map(cairn_runtime::task::spawn);
        Box::pin(async move {
            let _waiting = waiting;
            let task = task.map_err(|error| Status::internal(error.to_string()))?;
            task.await.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
        })
    }
}

/// A codec that passes the bytes of messages on as they are.
struct Unchanged;

impl Codec for Unchanged {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Unchanged {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Unchanged {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
