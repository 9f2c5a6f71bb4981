#!/bin/sh
# Deploys the release $NEW of the service web, and rolls back to the last good release if a node fails.
# It also needs $RUN and $ATTEMPT, and takes $DATACENTER. Its last line says how the job has ended.
exec 2>&1 # a single stream keeps the log in order
: "${RUN:?}" "${ATTEMPT:?}" "${NEW:?}"
script=$(dirname "$0")/deploy.sh
datacenter=${DATACENTER:+-datacenter=$DATACENTER}

# Avoid localhost, where any user could listen on ::1, and get the token.
export CONSUL_HTTP_ADDR="${CONSUL_HTTP_ADDR:-127.0.0.1:8500}"
case ${CONSUL_HTTP_ADDR#http*://} in
localhost:*)
	echo "warning: localhost is unsafe: use 127.0.0.1 in the agent's certificate, if any, then in CONSUL_HTTP_ADDR"
	CONSUL_HTTP_ADDR=$(echo "$CONSUL_HTTP_ADDR" | sed s/localhost/127.0.0.1/)
	# Like consul-exec, verify the name that was given, because the certificate may have no other.
	export CONSUL_TLS_SERVER_NAME="${CONSUL_TLS_SERVER_NAME:-localhost}"
	;;
esac

fail() {
	echo "job failed: $1"
	exit 1
}

# consul-exec runs in the background, because a shell handles signals at once only in "wait".
deploy() {
	consul-exec ${datacenter:+"$datacenter"} -service-name=web -min-available=50% \
		-min-healthy-time=30s -healthy-deadline=30s -command-timeout=5m "$@" <"$script" &
	wait $!
}

# A signal ends consul-exec, if that is running, and then this step. So no rollback follows it.
cancel() {
	kill "${!:-}" 2>/dev/null || true
	wait || true
	fail "cancelled $stage"
}
stage="before the deploy of $NEW"
trap cancel HUP INT TERM

if [ ! -r "$script" ]; then
	fail "cannot read $script, so nothing was deployed"
fi
if ! old=$(consul kv get ${datacenter:+"$datacenter"} releases/web) || [ -z "$old" ]; then
	fail "cannot read the last good release from the key releases/web, so nothing was deployed"
fi

echo "deploying $NEW; the last good release is $old"
stage="during the deploy of $NEW"
status=0
deploy -id="web-$RUN" -without-down -batches=1,50% - "$NEW" || status=$?

# Only status 2 means that a node has failed. That need not be the release's fault: the summary has the cause.
if [ "$status" = 2 ]; then
	if [ "$NEW" = "$old" ]; then
		fail "a node failed with $NEW, the last good release, so there is no rollback: see the summary above"
	fi

	echo "a node failed during the deploy of $NEW: rolling back to $old"
	stage="during the rollback to $old"
	if ! deploy -id="undo-web-$RUN-$ATTEMPT" -rollback-of="web-$RUN" -batches=100% - "$old"; then
		fail "the deploy of $NEW and the rollback to $old both reported errors: see each summary or error above"
	fi
	fail "a node failed (see the summary above), so $NEW was rolled back to $old"
fi
if [ "$status" != 0 ]; then
	fail "this attempt to deploy $NEW has not succeeded: see the summary or error above"
fi

stage="after the deploy of $NEW, which might not have been stored as the last good release"
if ! consul kv put ${datacenter:+"$datacenter"} releases/web "$NEW"; then
	fail "$NEW is deployed, but not stored as the last good release; a rerun stores it"
fi
echo "job succeeded: $NEW is deployed"
