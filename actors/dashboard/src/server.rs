//! The sockets and their limits.

use std::{
    cell::RefCell,
    io,
    net::{SocketAddr, TcpListener},
    rc::Rc,
    sync::mpsc,
    thread::JoinHandle,
    time::Duration,
};

use actix_http::{HttpService, error::DispatchError};
use actix_service::{Service, ServiceFactory, ServiceFactoryExt, fn_service, map_config};
use actix_web::{
    App,
    body::MessageBody,
    dev::{AppConfig, Server, ServerHandle, ServiceRequest, ServiceResponse},
    middleware::{DefaultHeaders, from_fn},
    web,
};
use quorate_gateway::HttpStream;
use tokio::{net::TcpStream, time::timeout};

use crate::{
    client_port::{ClientPort, Login},
    inspect, routes,
    sources::Sources,
    state::{AppState, SharedState},
};

/// Maximum number of open connections. Further connections wait until one closes.
pub const CONNECTIONS_MAX: usize = 64;
/// A connection without a request is closed after this time.
pub const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// Timeout for receiving a request head, from its first bytes on.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How many periods of [`REQUEST_TIMEOUT`] a new connection may stay silent. It gets only one if
/// more than [`SILENT_MAX`] connections are silent.
const SILENT_PERIODS_MAX: u32 = 5;
const SILENT_MAX: usize = CONNECTIONS_MAX / 4;
/// How long a client may take to close its connection before the server drops it.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long requests in flight may take during a graceful shutdown.
const SHUTDOWN_SECONDS: u64 = 1;

/// The headers of every response.
pub(crate) fn headers() -> DefaultHeaders {
    DefaultHeaders::new()
        .add(("Cache-Control", "no-store"))
        .add(("Content-Security-Policy", "default-src 'self'; frame-ancestors 'none'"))
        // Otherwise nginx holds back the trace, and copies a backup to its disk.
        .add(("X-Accel-Buffering", "no"))
        .add(("X-Content-Type-Options", "nosniff"))
}

/// The routes, behind the checks of every request.
fn app(
    state: SharedState,
) -> App<
    impl ServiceFactory<
        ServiceRequest,
        Config = (),
        Response = ServiceResponse<impl MessageBody>,
        Error = actix_web::Error,
        InitError = (),
    >,
> {
    let app = App::new().app_data(state).configure(routes::configure);
    app.wrap(from_fn(routes::bounded)).wrap(headers())
}

/// Builds the server. It runs once its future is polled, on two actix-web threads: one acceptor and one worker.
fn serve(
    listener: TcpListener,
    sources: Sources,
    client_port: Option<ClientPort>,
) -> io::Result<(Server, ServerHandle)> {
    let state = web::Data::new(AppState::new(sources, client_port));
    let address = listener.local_addr()?;
    let service = move || {
        inspect::start(&state);
        actix_web::rt::spawn(serve_client_port(state.clone()));
        let http = HttpService::build()
            .keep_alive(KEEP_ALIVE)
            .client_request_timeout(REQUEST_TIMEOUT)
            .client_disconnect_timeout(DISCONNECT_TIMEOUT)
            .local_addr(address)
            .h1(map_config(app(state.clone()), |()| AppConfig::default()));
        let silent = Rc::new(());
        fn_service(move |stream| first_bytes(stream, silent.clone())).and_then(http.tcp())
    };
    let server = Server::build()
        .workers(1)
        .worker_max_blocking_threads(1)
        .max_concurrent_connections(CONNECTIONS_MAX)
        .shutdown_timeout(SHUTDOWN_SECONDS)
        .disable_signals()
        .listen("debug", listener, service)?
        .run();
    let handle = server.handle();
    Ok((server, handle))
}

/// Waits until a connection sends something. Each connection that waits holds a clone of `silent`.
///
/// Browsers open connections in advance, and would show a 408 as the answer to their next request.
/// Also, actix checks its timer before the socket, so after this thread pauses it would refuse a
/// request that arrived long ago.
async fn first_bytes(stream: TcpStream, silent: Rc<()>) -> Result<TcpStream, DispatchError> {
    for _ in 0..SILENT_PERIODS_MAX {
        if timeout(REQUEST_TIMEOUT, stream.readable()).await.is_ok() {
            return Ok(stream);
        }
        if Rc::strong_count(&silent) > SILENT_MAX {
            break;
        }
    }
    Err(io::Error::from(io::ErrorKind::TimedOut).into())
}

/// A server that runs on its own threads. Dropping the handle stops it.
pub struct Handle {
    address: SocketAddr,
    server: ServerHandle,
    thread: Option<JoinHandle<()>>,
}

impl Handle {
    /// The listening address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops the server, aborts requests in flight, and waits for the shutdown. It blocks for a few
    /// milliseconds, so do not call it on an actor's thread.
    pub fn stop(mut self) {
        self.tell_to_stop();
        if let Some(thread) = self.thread.take() {
            // The thread has already reported any panic.
            let _ = thread.join();
        }
    }

    fn tell_to_stop(&self) {
        // The call sends the stop command. The future only waits for completion.
        drop(self.server.stop(false));
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.thread.is_some() {
            self.tell_to_stop();
        }
    }
}

/// Starts the server on its own threads. With a `client_port`, it serves there too.
///
/// # Errors
/// The socket cannot be used, or the thread cannot be spawned.
pub fn spawn_thread(
    listener: TcpListener,
    sources: Sources,
    client_port: Option<ClientPort>,
) -> io::Result<Handle> {
    let address = listener.local_addr()?;
    let (sender, receiver) = mpsc::sync_channel(1);
    let name = format!("{}-debug", sources.node.id());
    let thread = std::thread::Builder::new().name(name).spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let served = runtime.and_then(|runtime| {
            // actix-web must be built inside the runtime.
            runtime.block_on(async {
                let (server, handle) = serve(listener, sources, client_port)?;
                // The send fails only if the caller's thread has exited.
                let _ = sender.send(Ok(handle));
                server.await
            })
        });
        if let Err(error) = served {
            tracing::error!(%address, %error, "the debug endpoints have stopped; the node continues without them");
            let _ = sender.try_send(Err(error));
        }
    })?;
    let gone = |_| Err(io::Error::other("the thread of the debug endpoints exited during startup"));
    let server = receiver.recv().unwrap_or_else(gone)?;
    Ok(Handle { address, server, thread: Some(thread) })
}

/// Serves the client port's connections, on the current thread.
async fn serve_client_port(state: SharedState) {
    let Some(port) = &state.client_port else { return };
    let Some(mut connections) = port.connections.lock().ok().and_then(|mut it| it.take()) else {
        return;
    };
    // The service reads it when it is called with a connection.
    let next = Rc::new(RefCell::new(Login::default()));
    let current = next.clone();
    let factory = HttpService::build()
        .keep_alive(KEEP_ALIVE)
        .client_request_timeout(REQUEST_TIMEOUT)
        .client_disconnect_timeout(DISCONNECT_TIMEOUT)
        .on_connect_ext(move |_: &HttpStream, data| _ = data.insert(current.borrow().clone()))
        .h1(map_config(app(state.clone()), |()| AppConfig::default()));
    let Ok(service) = factory.new_service(()).await else { return };
    let open = Rc::new(());
    while let Some(stream) = connections.recv().await {
        if Rc::strong_count(&open) > CONNECTIONS_MAX {
            continue;
        }
        let (peer, state, counted) = (stream.peer(), state.clone(), open.clone());
        let served = service.call((stream, Some(peer)));
        let login = next.take();
        actix_web::rt::spawn(async move {
            let Some(port) = &state.client_port else { return };
            tokio::select! {
                _ = served => {}
                () = port.removal(&login) => {}
            }
            drop(counted);
        });
    }
}
