//! The transport over a real loopback: what is sent arrives, many at once, within the time allowed.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::{LIMIT, assert_reason, call, echoing, eventually};
use bytes::Bytes;
use cairn_net::transport::{Call, Transport, TransportError};
use cairn_proto::limits::{MAX_HEADER_BYTES, MAX_PAYLOAD_BYTES};
use cairn_proto::protocol::{Role, Service, ServiceError};
use tokio::time::Instant;

fn pattern(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|i| (i * 31 + i / 251) as u8).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn payloads_of_every_size_come_back() {
    echo_every_size(Role::Mount).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn payloads_of_every_size_pass_through_the_small_buffers_of_a_metadata_server() {
    echo_every_size(Role::Metadata).await;
}

async fn echo_every_size(sender: Role) {
    let (cluster, _, server) = echoing(Role::Chunk);
    let transport = cluster.transport(sender);
    for bytes in [0, 1, 23, 24, 1199, 1200, 6500, 65_536, 1 << 20, (4 << 20) + 1, 8 << 20, MAX_PAYLOAD_BYTES] {
        let data = Bytes::from(pattern(bytes));
        // In pieces of uneven sizes, as a put of many blocks is.
        let (first, rest) = data.split_at(bytes / 3);
        let pieces = vec![Bytes::copy_from_slice(first), Bytes::new(), Bytes::copy_from_slice(rest)];
        let answer = transport.call(server.local_address(), call(Service::Chunk, "echo", pieces)).await.unwrap();
        assert_eq!(&answer.header[..], b"echo");
        assert_eq!(answer.payload.concat(), data, "{bytes} bytes");
        assert!(answer.payload.len() <= 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_requests_at_once() {
    let (cluster, echo, server) = echoing(Role::Metadata);
    let transport = Arc::new(cluster.transport(Role::Mount));
    let tasks: Vec<_> = (0..1000)
        .map(|i| {
            let (transport, address) = (transport.clone(), server.local_address());
            cairn_runtime::task::spawn(async move {
                let word = format!("hold {i}");
                let answer = transport.call(address, call(Service::Metadata, &word, vec![])).await.unwrap();
                assert_eq!(&answer.header[..], word.as_bytes());
            })
        })
        .collect();
    eventually("all run at the same time", || echo.started.load(Ordering::SeqCst) == 1000).await;
    echo.release();
    for task in tasks {
        task.await.unwrap();
    }
}

/// An administrator's connection is used because its pings take no streams.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_beyond_the_limit_of_a_connection_waits_for_the_others() {
    const MOST: usize = 4096;
    let (cluster, echo, server) = echoing(Role::Metadata);
    let transport = Arc::new(cluster.transport(Role::Admin));
    let send = |word: &'static str| {
        let (transport, address) = (transport.clone(), server.local_address());
        cairn_runtime::task::spawn(
            async move { transport.call(address, call(Service::Admin, word, vec![])).await.unwrap() },
        )
    };
    let held: Vec<_> = (0..MOST).map(|_| send("hold")).collect();
    eventually("all run at the same time", || echo.started.load(Ordering::SeqCst) == MOST).await;
    let further = send("further");
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(echo.started.load(Ordering::SeqCst), MOST);
    echo.release();
    futures::future::try_join_all(held).await.unwrap();
    assert_eq!(&further.await.unwrap().header[..], b"further");
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_and_panics_are_answers() {
    let (cluster, _, server) = echoing(Role::Chunk);
    let transport = cluster.transport(Role::Mount);
    let address = server.local_address();
    let failed = transport.call(address, call(Service::Chunk, "fail", vec![])).await.unwrap_err();
    assert!(
        matches!(&failed, TransportError::Refused { error: ServiceError::NoSpace { reason }, .. } if reason == "disk1 is full"),
        "{failed}"
    );
    let panicked = transport.call(address, call(Service::Chunk, "panic", vec![])).await.unwrap_err();
    assert!(matches!(panicked, TransportError::Refused { error: ServiceError::Internal { .. }, .. }), "{panicked}");
    transport.call(address, call(Service::Chunk, "still alive", vec![])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_too_large_is_not_sent() {
    let (cluster, echo, server) = echoing(Role::Chunk);
    let transport = cluster.transport(Role::Mount);
    let payload = Bytes::from(vec![0; MAX_PAYLOAD_BYTES + 1]);
    let error = transport.call(server.local_address(), call(Service::Chunk, "", vec![payload])).await.unwrap_err();
    assert_reason!(error, Invalid, "payload");
    let mut large = call(Service::Chunk, "", vec![]);
    large.header = vec![0; MAX_HEADER_BYTES + 1].into();
    let error = transport.call(server.local_address(), large).await.unwrap_err();
    assert_reason!(error, Invalid, "message");
    assert_eq!(echo.started.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_caller_waits_no_longer_than_it_said_and_the_handler_ends_all_the_same() {
    let (cluster, echo, server) = echoing(Role::Metadata);
    let transport = cluster.transport(Role::Mount);
    let counted = |counter: &AtomicUsize, count| counter.load(Ordering::SeqCst) == count;
    let (started, timeout) = (Instant::now(), Duration::from_secs(30));
    let slow = Call { timeout, ..call(Service::Metadata, "hold", vec![]) };
    let (result, ()) = tokio::join!(transport.call(server.local_address(), slow), async {
        eventually("the request runs", || counted(&echo.started, 1)).await;
        tokio::time::pause();
    });
    let error = result.unwrap_err();
    assert_reason!(error, NoAnswer, "30000 ms");
    assert!(started.elapsed() < timeout + Duration::from_millis(400), "{:?}", started.elapsed());
    tokio::time::sleep(Duration::from_millis(500)).await;
    tokio::time::resume();
    assert!(counted(&echo.finished, 0));
    echo.release();
    eventually("the handler runs to its end", || counted(&echo.finished, 1)).await;

    // The caller's future is dropped: the same.
    tokio::select! {
        result = transport.call(server.local_address(), call(Service::Metadata, "hold", vec![])) => panic!("{result:?}"),
        () = eventually("the request runs", || counted(&echo.started, 2)) => {}
    }
    // The server has learned of the drop when it has answered a later request.
    transport.call(server.local_address(), call(Service::Metadata, "later", vec![])).await.unwrap();
    echo.release();
    eventually("the handler runs to its end", || counted(&echo.finished, 3)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_lets_requests_end_and_refuses_new_ones_untouched() {
    let (cluster, echo, server) = echoing(Role::Metadata);
    let transport = Arc::new(cluster.transport(Role::Mount));
    let address = server.local_address();
    let slow = {
        let transport = transport.clone();
        cairn_runtime::task::spawn(
            async move { transport.call(address, call(Service::Metadata, "hold", vec![])).await },
        )
    };
    eventually("the request runs", || echo.started.load(Ordering::SeqCst) == 1).await;
    let mut ending = pin!(server.shutdown(LIMIT));
    assert!(futures::poll!(&mut ending).is_pending(), "the shutdown has begun");
    let late = transport.call(address, call(Service::Metadata, "late", vec![])).await.unwrap_err();
    assert!(matches!(late, TransportError::Unreachable { .. }), "{late}");
    // The shutdown has time to close the connection too early.
    assert!(tokio::time::timeout(Duration::from_millis(300), &mut ending).await.is_err(), "it waits for the request");
    echo.release();
    slow.await.unwrap().expect("a request under way is answered");
    ending.await;
    assert_eq!(echo.started.load(Ordering::SeqCst), 1);
}
