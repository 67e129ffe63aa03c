//! Maps the paths of methods to their handlers, and serves them on a socket.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::BoxFuture;
use prost::Message;
use tokio::net::UnixListener;
use tokio::task::JoinHandle;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, UnaryService};
use tonic::transport::Server;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::authority;
use crate::socket;

type Method = Arc<dyn Fn(http::Request<Body>) -> BoxFuture<'static, http::Response<Body>> + Send + Sync>;

/// The methods of a server. Any other method gives `Unimplemented`.
#[derive(Clone, Default)]
pub(crate) struct Router(Arc<HashMap<&'static str, Method>>);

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
        let method: Method = Arc::new(move |request| {
            let unary = Unary { path, state: state.clone(), handler };
            async move { Grpc::new(ProstCodec::<R, Q>::default()).unary(unary, request).await }.boxed()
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
            Some((Ok::<_, Infallible>(connection), listener))
        });
        tokio::spawn(async move {
            if let Err(error) = Server::builder().serve_with_incoming(self, connections).await {
                tracing::error!(%error, "the gRPC server has stopped");
            }
        })
    }
}

impl Service<http::Request<Body>> for Router {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let path = request.uri().path();
        match self.0.get(path) {
            Some(method) => method(request).map(Ok).boxed(),
            None => ready(Ok(Status::unimplemented(format!("this socket does not serve {path}")).into_http())).boxed(),
        }
    }
}

/// One call of a method.
struct Unary<S, Q, F> {
    path: &'static str,
    state: Arc<S>,
    handler: fn(Arc<S>, Q) -> F,
}

impl<S, Q, R, F> UnaryService<Q> for Unary<S, Q, F>
where
    R: Send + 'static,
    F: Future<Output = Result<R, Status>> + Send + 'static,
{
    type Response = R;
    type Future = BoxFuture<'static, Result<Response<R>, Status>>;

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        let (method, call) = (self.path, (self.handler)(self.state.clone(), request.into_inner()));
        let log = move |status: &Status| tracing::warn!(method, code = ?status.code(), "{:?}", status.message());
        let task = tokio::spawn(call.map(move |result| result.inspect_err(log)));
        async move { task.await.map_err(|error| Status::internal(error.to_string()))?.map(Response::new) }.boxed()
    }
}
