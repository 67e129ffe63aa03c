//! The S3 gateway of a local cluster: its right to read access keys, its process, and a key for the local user.

use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use cairn_admin::cluster_report::LocalGatewayReport;
use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::catalog::{BucketCreation, CatalogRequest, Credentials, KeyUser};
use cairn_proto::typed;
use cairn_runtime::durable_file::{self, Access};

use super::layout::Layout;
use super::own_process::running;
use super::process::{self, failure};
use super::settings::{ServerEntry, Settings};
use crate::admin::{AdminClient, catalog};
use crate::error::ControlError;
use crate::system::programs::program;

const WHAT: &str = "set up the S3 gateway";
/// The name of the local user's access key.
const KEY: &str = "dev";
/// The time that the gateway has to start listening.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Parses a value of `--domain`.
pub(super) fn domain(text: &str) -> Result<String, &'static str> {
    let is_label = |label: &str| {
        label.starts_with(|first| first != '-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    match text.split('.').all(is_label) {
        true => Ok(text.to_owned()),
        false => Err("give a host name such as localhost, without a scheme, a wildcard or a port"),
    }
}

/// Records the gateway's domains, unless none are given. A gateway that runs with other domains is stopped.
pub(super) fn set_domains(layout: &Layout, settings: &mut Settings, domains: &[String]) -> Result<(), ControlError> {
    if let Some(gateway) = &settings.gateway
        && !domains.is_empty()
        && domains != settings.domains
    {
        process::stop(layout, std::slice::from_ref(&gateway.name), process::STOP_TIMEOUT)?;
        settings.domains = domains.to_vec();
    }
    Ok(())
}

/// Starts the gateway unless it is running, and returns the lines that tell the user how to use it.
pub(super) async fn start(
    layout: &Layout,
    gateway: &ServerEntry,
    domains: &[String],
    client: &AdminClient,
) -> Result<String, ControlError> {
    let Credentials { id, secret } = provide_key(layout, gateway, client).await?;
    if !catalog::summary(client).await?.certificates.contains(&gateway.name) {
        let grants = client.request(WHAT, &typed!(AdminRequest::Grants)).await?;
        if grants.iter().any(|status| status.certificate == gateway.name) {
            let (name, data) = (&gateway.name, ShellPath(layout.dir()));
            return Err(ControlError::failed(
                format!("the grant of {name} does not allow a gateway"),
                format!("run `cairnctl grant add {name} --gateway --data {data}`, and then this command again"),
            ));
        }
        let (certificate, folder, users) = (gateway.name.clone(), Some(b"/".to_vec()), Grant::ALL.users);
        client.request(WHAT, &typed!(AdminRequest::Grant { certificate, folder, read_only: false, users })).await?;
        client.request(WHAT, &typed!(CatalogRequest::AppointGateway(gateway.name.clone()))).await?;
    }
    if running(layout, &gateway.name)?.is_none() {
        let flags: Vec<&Path> = domains.iter().flat_map(|domain| ["--domain", domain]).map(Path::new).collect();
        process::start(layout, &gateway.name, &program("cairn-s3")?, &flags)?;
    }
    let started = Instant::now();
    loop {
        let reason = match report(layout, gateway)?.state {
            "up" => break,
            "down" => "exited during startup".to_owned(),
            _ if started.elapsed() > START_TIMEOUT => format!("did not listen within {}s", START_TIMEOUT.as_secs()),
            _ => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        return Err(ControlError::NotReady(vec![failure(layout, &gateway.name, reason)]));
    }
    let (endpoint, environment) = (endpoint(gateway), layout.s3_environment());
    Ok(format!(
        "S3 endpoint    {endpoint}\naccess key     {id}\nsecret key     {secret}\n\
         try S3         . {} && aws --endpoint-url {endpoint} s3 mb s3://demo",
        ShellPath(&environment)
    ))
}

/// Returns the local user's access key. Creates the key, and the file that contains it, unless both exist.
async fn provide_key(
    layout: &Layout,
    gateway: &ServerEntry,
    client: &AdminClient,
) -> Result<Credentials, ControlError> {
    let file = layout.s3_environment();
    let text = match durable_file::read_to_string(&file) {
        Err(error) if error.is_not_found() => String::new(),
        text => text?,
    };
    let value =
        |name: &str| text.lines().find_map(|line| line.strip_prefix(&format!("export {name}="))).map(str::to_owned);
    let existing = catalog::keys(client, WHAT).await?.into_iter().find(|key| key.name == KEY);
    if let Some(existing) = existing {
        match value("AWS_ACCESS_KEY_ID").zip(value("AWS_SECRET_ACCESS_KEY")) {
            Some((id, secret)) if id == existing.id => return Ok(Credentials { id, secret }),
            _ => {
                let reason = format!(
                    "it does not contain the secret of the access key {KEY}: remove that key with `cairnctl s3 key \
                     remove {KEY} --data {}`, and run this command again",
                    ShellPath(layout.dir())
                );
                return Err(ControlError::unusable(file, reason));
            }
        }
    }
    // The file is written first, so that an interrupted command never leaves a key whose secret is unknown.
    let credentials = Credentials::random();
    let text = format!(
        "export AWS_ACCESS_KEY_ID={}\nexport AWS_SECRET_ACCESS_KEY={}\nexport AWS_ENDPOINT_URL={}\n\
         export AWS_DEFAULT_REGION=us-east-1\n",
        credentials.id,
        credentials.secret,
        endpoint(gateway)
    );
    durable_file::write_with(&file, text.as_bytes(), Access::Owner)?;
    // The root directory of a new cluster belongs to root, so a key of another user could create no bucket.
    let user = KeyUser { uid: 0, gid: 0, groups: Vec::new(), read_only: false };
    let (name, folder) = (KEY.to_owned(), b"/".to_vec());
    let creation = BucketCreation::Allowed;
    let request = typed!(CatalogRequest::CreateKey { name, credentials: credentials.clone(), user, folder, creation });
    client.request(WHAT, &request).await?;
    Ok(credentials)
}

fn endpoint(gateway: &ServerEntry) -> String {
    format!("http://{}", gateway.address)
}

/// Returns the state of the gateway. A gateway listens only once it can serve requests.
pub(super) fn report(layout: &Layout, gateway: &ServerEntry) -> Result<LocalGatewayReport, ControlError> {
    let pid = running(layout, &gateway.name)?;
    let state = match pid {
        None => "down",
        Some(_) if TcpStream::connect_timeout(&gateway.address, CONNECT_TIMEOUT).is_ok() => "up",
        Some(_) => "starting",
    };
    Ok(LocalGatewayReport { name: gateway.name.clone(), endpoint: endpoint(gateway), state, pid })
}
