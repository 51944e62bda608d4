//! Configures the S3 client from the variables `AWS_*`, and refuses those that it would misread.

use std::{env, fs, sync::Once};

use object_store::{
    Certificate, ClientConfigKey, ClientOptions,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
};

/// The variables of each source of credentials, in the library's order. If none is complete, it asks the
/// metadata service for the role of the machine.
const SOURCES: [&[&str]; 4] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];

/// Amazon's tools take credentials from these.
const IGNORED: [&str; 3] = ["AWS_PROFILE", "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"];

/// An empty variable counts as not set, as in the settings.
pub(super) fn variables() -> impl Iterator<Item = (String, String)> {
    let all =
        env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    all.filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty())
}

/// Sends no request.
pub(super) fn configure(
    options: ClientOptions,
    variables: impl Iterator<Item = (String, String)>,
) -> Result<AmazonS3Builder, String> {
    let variables = Vec::from_iter(variables);
    let bundle = variables.iter().find(|(name, _)| name == "AWS_CA_BUNDLE");
    let roots: Vec<Certificate> = bundle.map_or(Ok(Vec::new()), |(_, file)| read_bundle(file))?;
    let options = roots.into_iter().fold(options, ClientOptions::with_root_certificate);
    let mut builder = AmazonS3Builder::new().with_client_options(options);
    for (name, value) in variables {
        if IGNORED.contains(&name.as_str()) {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| tracing::warn!("{name} is ignored: no profile is read"));
        }
        let Some(key) = key(&name) else { continue };
        // The library would panic.
        if value.contains(char::is_control) {
            return Err(format!("{name} contains a line break or a control character"));
        }
        builder = builder.with_config(key, value);
    }
    check_endpoint(&builder, has_credentials(&builder)?)?;
    Ok(builder)
}

fn key(name: &str) -> Option<AmazonS3ConfigKey> {
    name.to_ascii_lowercase().parse().ok()
}

fn read_bundle(file: &str) -> Result<Vec<Certificate>, String> {
    let pem = fs::read(file).map_err(|error| format!("cannot read {file:?} in AWS_CA_BUNDLE: {error}"))?;
    let roots = Certificate::from_pem_bundle(&pem).ok().filter(|roots| !roots.is_empty());
    roots.ok_or_else(|| format!("{file:?} in AWS_CA_BUNDLE is no file with certificates in the PEM format"))
}

/// Fails for half of a source, in whose place the library would use the role of the machine.
fn has_credentials(builder: &AmazonS3Builder) -> Result<bool, String> {
    let is_set = |name: &&str| key(name).and_then(|key| builder.get_config_value(&key)).is_some();
    if SOURCES.iter().any(|names| names.iter().all(is_set)) {
        return Ok(true);
    }
    let mut pairs = SOURCES.into_iter().chain([&["AWS_SESSION_TOKEN", "AWS_ACCESS_KEY_ID"][..]]);
    let half = pairs.find_map(|names| {
        let set = names.iter().copied().find(is_set)?;
        Some((set, names.iter().copied().find(|name| !is_set(name))?))
    });
    half.map_or(Ok(false), |(set, missing)| {
        Err(format!("{set} is set without {missing}; set both, or neither"))
    })
}

fn check_endpoint(builder: &AmazonS3Builder, has_credentials: bool) -> Result<(), &'static str> {
    let keys = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
    let Some(endpoint) = keys.iter().find_map(|key| builder.get_config_value(key)) else { return Ok(()) };
    let allows_http = builder.get_config_value(&AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp));
    let names_metadata: bool = builder.get_config_value(&AmazonS3ConfigKey::MetadataEndpoint).is_some();
    match endpoint.split_once("://") {
        _ if endpoint.contains(['@', '?', '#']) => Err("the endpoint in AWS_ENDPOINT_URL must not contain \
             `@`, `?` or `#`; pass credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
        Some(("http", _)) if allows_http.is_none_or(|it| it == "false") => {
            Err("the endpoint in AWS_ENDPOINT_URL has no TLS; use https://, or set AWS_ALLOW_HTTP=true")
        }
        // The library would send the credentials of this machine's role to that server.
        Some(("http" | "https", _)) if !has_credentials && !names_metadata => {
            Err("AWS_ENDPOINT_URL is set without credentials; \
             set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_METADATA_ENDPOINT for the role of this \
             machine")
        }
        Some(("http" | "https", _)) => Ok(()),
        _ => Err("the endpoint in AWS_ENDPOINT_URL must begin with https:// or http://"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This builds no client.
    fn check(names: &[&str]) -> Result<(), String> {
        let variables = names.iter().map(|name| ((*name).to_owned(), "/dev/null".to_owned()));
        configure(ClientOptions::new(), variables).map(drop)
    }

    #[test]
    fn half_of_a_source_of_credentials_is_refused_unless_another_one_is_complete() {
        for source in SOURCES {
            assert_eq!(check(source), Ok(()));
            if let [one, other] = source {
                assert!(check(&[one]).unwrap_err().contains(&format!("without {other}")));
                assert!(check(&[other]).unwrap_err().contains(&format!("without {one}")));
            }
        }
        assert!(check(&["AWS_SESSION_TOKEN"]).unwrap_err().contains("without AWS_ACCESS_KEY_ID"));
        assert_eq!(check(&[SOURCES[0], &["AWS_ROLE_ARN"]].concat()), Ok(()));
    }

    #[test]
    fn a_bundle_without_certificates_is_refused() {
        assert!(check(&["AWS_CA_BUNDLE"]).unwrap_err().contains("no file with certificates"));
    }
}
