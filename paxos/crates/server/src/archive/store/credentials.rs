//! S3 credentials in a file, which is read for every request, so that they can be rotated.

use std::{
    env, fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use async_trait::async_trait;
use object_store::{CredentialProvider, aws::AwsCredential};
use paxos::internal::tasks::spawn_blocking;

use crate::net::decode_text;

/// Holds a secret key, or has the format of `~/.aws/credentials`.
#[derive(Debug)]
pub(super) struct KeyFile {
    path: PathBuf,
    /// Used while the file is unreadable, as in the middle of an update. It also supplies the ID and the token for a
    /// bare secret key.
    last: Mutex<Arc<AwsCredential>>,
}

impl KeyFile {
    pub(super) fn open(path: &Path, key_id: Option<String>, token: Option<String>) -> Result<Self, String> {
        let given = AwsCredential { key_id: key_id.unwrap_or_default(), secret_key: String::new(), token };
        let first = read(path, &given);
        let first = first.map_err(|why| format!("--archive-secret-key-file {}: {why}", path.display()))?;
        Ok(Self { path: path.into(), last: Mutex::new(first.into()) })
    }
}

#[async_trait]
impl CredentialProvider for KeyFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let last = || self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let path = self.path.clone();
        let previous = Arc::clone(&last());
        if let Ok(Ok(current)) = spawn_blocking(move || read(&path, &previous)).await {
            *last() = current.into();
        }
        Ok(Arc::clone(&last()))
    }
}

fn read(path: &Path, given: &AwsCredential) -> Result<AwsCredential, String> {
    let text = decode_text(&fs::read(path).map_err(|error| error.to_string())?).ok_or("it is not text")?;
    parse(&text, &env::var("AWS_PROFILE").unwrap_or_else(|_| "default".into()), given)
}

fn parse(text: &str, profile: &str, given: &AwsCredential) -> Result<AwsCredential, String> {
    let found = if text.to_lowercase().contains("aws_secret_access_key") {
        let required =
            |name| value(text, profile, name).ok_or(format!("the profile {profile} has no {name}"));
        AwsCredential {
            key_id: required("aws_access_key_id")?,
            secret_key: required("aws_secret_access_key")?,
            token: value(text, profile, "aws_session_token"),
        }
    } else {
        AwsCredential {
            key_id: given.key_id.clone(),
            secret_key: text.lines().next().unwrap_or_default().trim().into(),
            token: given.token.clone(),
        }
    };
    let is_header = |value: &String| value.bytes().all(|byte| byte.is_ascii_graphic());
    if found.secret_key.is_empty() {
        Err("expected a secret key on the first line, or the format of ~/.aws/credentials".into())
    } else if found.key_id.is_empty() {
        Err("it has only a secret key; pass --archive-access-key-id too".into())
    } else if !found.token.iter().chain([&found.key_id]).all(is_header) {
        Err("the access key ID and the session token must not contain spaces".into())
    } else {
        Ok(found)
    }
}

/// Lines before the first section belong to every profile.
fn value(text: &str, profile: &str, name: &str) -> Option<String> {
    let mut section = profile;
    text.lines().map(str::trim).find_map(|line| {
        section = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).map_or(section, str::trim);
        let (key, value) = line.split_once('=').filter(|_| section == profile)?;
        key.trim().eq_ignore_ascii_case(name).then(|| value.trim().trim_matches(['"', '\'']).into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_a_secret_key_or_a_profile() {
        let given = AwsCredential { key_id: "id".into(), secret_key: String::new(), token: Some("t".into()) };
        let parsed = |text| parse(text, "default", &given).map(|it| (it.key_id, it.secret_key, it.token));
        assert_eq!(parsed("s/e=\r\n"), Ok(("id".into(), "s/e=".into(), Some("t".into()))));
        let profiles =
            "[other]\naws_session_token=x\n[default]\r\naws_access_key_id = a\naws_secret_access_key = b=\n";
        assert_eq!(parsed(profiles), Ok(("a".into(), "b=".into(), None)));
        let variables = "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=\"b\"\nAWS_SESSION_TOKEN=c";
        assert_eq!(parsed(variables), Ok(("a".into(), "b".into(), Some("c".into()))));
        for text in ["", "\nb", "aws_secret_access_key=b", "aws_access_key_id=a a\naws_secret_access_key=b"] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }
}
