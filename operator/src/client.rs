//! The operator's client for the Kubernetes API.

use std::time::Duration;

use kube::{Client, Config};

/// An API server whose host dies closes no connection. A request to it would wait forever, and so would all later reconciles
/// of its object. The limit is longer than a watch, which the server ends after 290 s.
const SILENCE_MAX: Duration = Duration::from_secs(300);

pub fn create(mut config: Config) -> kube::Result<Client> {
    config.read_timeout = Some(SILENCE_MAX);
    config.reset_reader_on_write = true;
    Client::try_from(config)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_request_fails_if_the_api_server_never_answers() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let client = create(Config::new(url.parse().unwrap())).unwrap();
        let request = tokio::spawn(async move { client.apiserver_version().await });
        let (connection, _) = listener.accept().await.unwrap();
        connection.peek(&mut [0]).await.unwrap();
        tokio::time::pause();
        tokio::time::timeout(2 * SILENCE_MAX, request).await.expect("it ends").unwrap().unwrap_err();
    }
}
