//! Gets the access key of the chosen source from the AWS SDK, and hands it to `object_store`.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use aws_config::ecs::EcsCredentialsProvider;
use aws_config::environment::EnvironmentVariableCredentialsProvider;
use aws_config::imds::credentials::ImdsCredentialsProvider;
use aws_config::profile::ProfileFileCredentialsProvider;
use aws_config::provider_config::ProviderConfig;
use aws_config::{BehaviorVersion, Region};
use aws_credential_types::Credentials;
use aws_credential_types::provider::ProvideCredentials;
use aws_runtime::env_config::file::{EnvConfigFileKind, EnvConfigFiles};
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_types::body::SdkBody;
use bytes::Bytes;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use tokio::sync::Mutex;
use tracing::Dispatch;
use tracing::instrument::WithSubscriber;

use super::choice::Source;
use super::settings::{Settings, expanded};
use crate::target::cloud::rejection::Meaning;
use crate::target::cloud::transport::{ProxyUse, Transport};
use crate::target::cloud::{causes, variable};

/// A temporary key is renewed this long before it expires, which leaves time for the retries of a request.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);
/// A source may take this many time limits: one for each of the SDK's three attempts, and one for the pauses between them.
const LIMITS_PER_SOURCE: u32 = 4;

#[derive(Debug)]
pub(super) struct Keys {
    transport: Transport,
    /// Requests wait here while one of them renews the key.
    key: Mutex<Credentials>,
}

/// Carries the requests of the SDK.
#[derive(Debug)]
struct Connector {
    transport: Transport,
    proxy_use: ProxyUse,
}

impl Keys {
    pub(super) async fn fetch(transport: &Transport) -> Result<Self, String> {
        Ok(Self { transport: transport.clone(), key: Mutex::new(fetch(transport).await?) })
    }
}

#[async_trait]
impl CredentialProvider for Keys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut key = self.key.lock().await;
        if key.expiry().is_some_and(|expiry| expiry < SystemTime::now() + RENEWAL_MARGIN) {
            *key = fetch(&self.transport)
                .await
                .map_err(|cause| object_store::Error::Generic { store: "S3", source: cause.into() })?;
        }
        Ok(Arc::new(AwsCredential {
            key_id: key.access_key_id().trim().to_owned(),
            secret_key: key.secret_access_key().trim().to_owned(),
            token: key.session_token().map(|token| token.trim().to_owned()),
        }))
    }
}

/// Reads all files again, because other programs rotate the keys and tokens in them.
async fn fetch(transport: &Transport) -> Result<Credentials, String> {
    let settings = Settings::load().await?;
    let source = Source::first(&settings)?;
    let provider = provider_of(&source, &settings, transport);
    let limit = transport.patience() * LIMITS_PER_SOURCE;
    // The SDK would log each step, and each failure with the whole response.
    let providing = provider.provide_credentials().with_subscriber(Dispatch::none());
    let cause = match tokio::time::timeout(limit, providing).await {
        Ok(Ok(key)) => return Ok(key),
        // The error itself only names its kind.
        Ok(Err(error)) => causes(std::error::Error::source(&error).unwrap_or(&error)),
        Err(_) => format!("its source did not respond within {limit:?}"),
    };
    let advice = match &source {
        Source::Variables => "check the variables".to_owned(),
        Source::WebIdentity { token_file, .. } => {
            format!("check the token file {token_file}, and that the role trusts it")
        }
        Source::Profile { name, .. } => {
            format!("check the profile, or for SSO run `aws sso login --profile {name}`")
        }
        Source::Instance => "check that the instance has a role".to_owned(),
        Source::Container => "check the variables that begin with AWS_CONTAINER_".to_owned(),
    };
    Err(format!("cannot get {source}: {cause}; {advice}"))
}

fn provider_of(source: &Source, settings: &Settings, transport: &Transport) -> Box<dyn ProvideCredentials> {
    let config = |proxy_use| {
        let connector = SharedHttpConnector::new(Connector { transport: transport.clone(), proxy_use });
        ProviderConfig::without_region()
            .with_region(Some(Region::new(settings.region())))
            .with_behavior_version(Some(BehaviorVersion::latest()))
            .with_http_client(http_client_fn(move |_, _| connector.clone()))
    };
    let instance = || ImdsCredentialsProvider::builder().configure(&config(ProxyUse::Never)).build();
    let container = || EcsCredentialsProvider::builder().configure(&config(ProxyUse::Never)).build();
    let profile = |files: EnvConfigFiles, name: &str| {
        ProfileFileCredentialsProvider::builder()
            .configure(&config(ProxyUse::ByVariables))
            .profile_files(files)
            .profile_name(name)
            .with_custom_provider("Ec2InstanceMetadata", instance())
            .with_custom_provider("EcsContainer", container())
            .build()
    };
    match source {
        Source::Variables => Box::new(EnvironmentVariableCredentialsProvider::new()),
        Source::WebIdentity { role, token_file } => {
            Box::new(profile(web_identity_profile(role, token_file, settings), "default"))
        }
        Source::Profile { name, .. } => Box::new(profile(settings.files(), name)),
        Source::Instance => Box::new(instance()),
        Source::Container => Box::new(container()),
    }
}

/// The variables of a web identity as a profile. The SDK's own provider for them would ignore the profile's endpoint for STS, and
/// send the token to AWS instead.
fn web_identity_profile(role: &str, token_file: &str, settings: &Settings) -> EnvConfigFiles {
    let token_file = expanded(token_file);
    let session = variable("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "slipring-backup".to_owned());
    let mut text = format!(
        "[default]\nrole_arn = {role}\nrole_session_name = {session}\nweb_identity_token_file = {}\n",
        token_file.display()
    );
    if let Some(endpoint) = settings.custom_endpoint("STS") {
        text.push_str(&format!("endpoint_url = {endpoint}\n"));
    }
    EnvConfigFiles::builder().with_contents(EnvConfigFileKind::Config, text).build()
}

impl HttpConnector for Connector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let transport = self.transport.clone();
        let proxy_use = self.proxy_use;
        HttpConnectorFuture::new(async move {
            let request = request.try_into_http1x().map_err(|error| ConnectorError::user(error.into()))?;
            let request = request.map(|body| Bytes::copy_from_slice(body.bytes().unwrap_or_default()));
            let response =
                transport.exchange(request, proxy_use).await.map_err(|error| match error.meaning() {
                    Meaning::Transient => ConnectorError::io(error.into()),
                    _ => ConnectorError::other(error.into(), None),
                })?;
            HttpResponse::try_from(response.map(SdkBody::from))
                .map_err(|error| ConnectorError::other(error.into(), None))
        })
    }
}
