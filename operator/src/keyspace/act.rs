//! Calls the server of a keyspace.

use holdfast_crds::Keyspace;

use super::objects;
use super::observe::Observed;
use super::plan::Call;
use crate::context::Context;
use crate::service::change::{Change, StepError};

pub async fn call(context: &Context, keyspace: &Keyspace, observed: &Observed, call: &Call) -> Result<(), StepError> {
    let volume = observed.claim.as_ref().and_then(|claim| claim.volume.as_ref().ok());
    let volume = volume.expect("a call is planned only for a keyspace that is served");
    let unserved = |error| volume.unserved(&error);
    match call {
        Call::Configure(settings) => {
            volume.client.configure_keyspace(&volume.volume, settings.clone()).await.map_err(unserved)?;
            Ok(())
        }
        Call::IssueSecret { name, user } => {
            let credentials = volume.client.issue_credentials(&volume.volume, user).await.map_err(unserved)?;
            Change::Apply(objects::secret(keyspace, name, credentials)).carry_out(context).await
        }
    }
}
