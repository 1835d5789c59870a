//! The role of an EC2 instance or of a container, from its metadata service.

use std::net::IpAddr;

use http::{Request, Uri, header};

use super::access_key::AccessKey;
use super::client::Client;
use super::settings::{Settings, read_token, variable};

const INSTANCE_ENDPOINT: &str = "http://169.254.169.254";
const ECS_HOST: &str = "169.254.170.2";
/// The hosts besides loopback addresses that may receive a container's token without TLS: the agents of ECS and EKS.
const AGENT_HOSTS: [&str; 4] = ["localhost", ECS_HOST, "169.254.170.23", "fd00:ec2::23"];

/// Uses version 2 of the protocol, in which a session token comes first.
pub(super) fn of_instance(client: &Client, settings: &Settings) -> Result<AccessKey, String> {
    const SERVICE: &str = "the instance metadata service";
    if variable("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Err("AWS_EC2_METADATA_DISABLED forbids the role of the instance; unset it".to_owned());
    }
    let endpoint = settings.get(&["AWS_EC2_METADATA_SERVICE_ENDPOINT"], "ec2_metadata_service_endpoint");
    let endpoint = endpoint.as_deref().unwrap_or(INSTANCE_ENDPOINT).trim_end_matches('/');
    let session = Request::put(format!("{endpoint}/latest/api/token"))
        .header("x-aws-ec2-metadata-token-ttl-seconds", "600")
        .header(header::CONTENT_LENGTH, "0");
    let token = client.local_text(SERVICE, session, "")?;
    let get = |role: &str| {
        let request = Request::get(format!("{endpoint}/latest/meta-data/iam/security-credentials/{role}"));
        client.local_text(SERVICE, request.header("x-aws-ec2-metadata-token", token.trim()), "")
    };
    let role = get("").map_err(|cause| format!("{cause}; check that the instance has a role"))?;
    AccessKey::from_json(SERVICE, &get(role.trim())?)
}

pub(super) fn of_container(client: &Client) -> Result<AccessKey, String> {
    const SERVICE: &str = "the container's credential service";
    let url = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
        .map(|path| format!("http://{ECS_HOST}{path}"))
        .or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI"))
        .ok_or("the role of a container needs AWS_CONTAINER_CREDENTIALS_RELATIVE_URI or AWS_CONTAINER_CREDENTIALS_FULL_URI")?;
    let url = url.parse().ok().filter(keeps_token_private).ok_or(
        "AWS_CONTAINER_CREDENTIALS_FULL_URI must use https://, a loopback address, or the agent of ECS or EKS",
    )?;
    let token = match variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(path) => Some(read_token(&path)?),
        None => variable("AWS_CONTAINER_AUTHORIZATION_TOKEN"),
    };
    let mut request = Request::get(url);
    if let Some(token) = token {
        request = request.header(header::AUTHORIZATION, token);
    }
    AccessKey::from_json(SERVICE, &client.local_text(SERVICE, request, "")?)
}

fn keeps_token_private(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    url.scheme_str() == Some("https")
        || AGENT_HOSTS.contains(&host)
        || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}
