//! What other code can ask of the protocol during a step. The protocol checks each action, so a wrong one can
//! cost availability, but no committed entry.

use std::collections::BTreeSet;

use super::{membership_checks::Amendment, state::Protocol};
use crate::{
    core::Effect,
    model::{
        extensions::Extensions,
        membership::{MembershipChange, plan::Plan},
        message::Message,
        types::NodeId,
    },
};

/// The text of an action is its [`Effect::SelfRepair`].
#[derive(Debug)]
pub(crate) enum Action {
    /// Applies a change, and replaces the plan if there is one.
    Change {
        change: MembershipChange,
        plan: Option<Plan>,
        text: Option<String>,
    },
    /// Lets a learner that has lost its disk begin again.
    ForgetDisk {
        node: NodeId,
        text: String,
    },
    /// In a planned transfer, the leader first applies its whole log.
    Transfer {
        to: NodeId,
        is_planned: bool,
    },
    /// Keeps the leader from asking its successor for an election in this step.
    DelayTransfer,
    Send {
        to: BTreeSet<NodeId>,
        extensions: Extensions,
    },
}

impl Protocol {
    /// Ignores an action that the rules forbid.
    pub(crate) fn perform(&mut self, action: Action) {
        match action {
            Action::Change { change, plan, text } => {
                let Ok(mut target) = self.membership().apply(&change) else { return };
                if let Some(plan) = plan {
                    *target.plan_mut() = plan;
                }
                self.amend(Amendment::Roles(target), text);
            }
            Action::ForgetDisk { node, text } => self.amend(Amendment::ForgetDisk(node), Some(text)),
            Action::Transfer { to, is_planned } => self.start_transfer(Some(to), is_planned),
            Action::DelayTransfer => {
                if let Some(transfer) = self.leadership_mut().and_then(|it| it.transfer.as_mut()) {
                    transfer.is_delayed = true;
                }
            }
            Action::Send { to, extensions } => {
                let message = Message::Extension(extensions);
                self.effects.extend(to.into_iter().map(|to| Effect::Send { to, message: message.clone() }));
            }
        }
    }

    fn amend(&mut self, amendment: Amendment, text: Option<String>) {
        if self.is_membership_final()
            && self.append_membership(amendment).is_ok()
            && let Some(text) = text
        {
            self.report_repair(text);
        }
    }
}
