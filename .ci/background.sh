# Jobs that compile while tests wait.

declare -A background_jobs=()

# in_background NAME COMMAND...: starts a job with the lowest priority. Its output is in `$scratch/NAME.log`.
in_background() {
    # With its own process group, the job can be stopped together with its compilers.
    set -m
    (
        background_jobs=()
        renice -n 19 -p "$BASHPID"
        "${@:2}"
    ) </dev/null >"$scratch/$1.log" 2>&1 &
    background_jobs[$1]=$!
    set +m
}

# wait_for NAME: waits for the job, if there is one, and returns its status.
wait_for() {
    local job=${background_jobs[$1]:-}
    [ -n "$job" ] || return 0
    local status=0
    wait "$job" || status=$?
    unset "background_jobs[$1]"
    return "$status"
}

stop_background_jobs() {
    local job
    for job in "${background_jobs[@]}"; do
        # The job may have ended already.
        { kill -- "-$job" && wait "$job"; } 2>/dev/null || true
    done
}
