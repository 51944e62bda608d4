//! What the adapters of the test kit share.

/// Forwards all that concerns commands and outputs to a `StateMachine`. Both traits have these items.
macro_rules! forward_commands {
    ($machine:ident) => {
        type Command = $machine::Command;
        type Output = $machine::Output;

        const ENCODING: raft_actor::Encoding = $machine::ENCODING;
        const INFO: raft_actor::internal::MachineInfo = <$machine as raft_actor::StateMachine>::INFO;

        fn since(command: &Self::Command) -> u32 {
            $machine::since(command)
        }

        fn erased_outputs(command: &Self::Command) -> Option<impl Fn(&Self::Output) -> bool> {
            $machine::erased_outputs(command)
        }

        fn is_retryable(output: &Self::Output) -> bool {
            $machine::is_retryable(output)
        }

        fn encode_command(command: &Self::Command) -> Result<Bytes, StateMachineError> {
            $machine::encode_command(command)
        }

        fn decode_command(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
            $machine::decode_command(bytes)
        }

        fn decode_first_layout(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
            $machine::decode_first_layout(bytes)
        }

        fn encode_first_layout_output(at: raft_actor::Position, output: &Self::Output) -> Option<Bytes> {
            $machine::encode_first_layout_output(at, output)
        }

        fn convert_first_layout_output(output: &Bytes) -> Option<Bytes> {
            $machine::convert_first_layout_output(output)
        }
    };
}
pub(crate) use forward_commands;
