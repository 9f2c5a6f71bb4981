#!/bin/sh
# Deploys the release $NEW of the service web, and rolls back to the last good release if a node fails.
# $RUN and $ATTEMPT must also be set. $DATACENTER is optional. The last line of output says how the
# job ended.
exec 2>&1 # a single stream keeps the log in order
: "${RUN:?}" "${ATTEMPT:?}" "${NEW:?}"
script=$(dirname "$0")/deploy.sh
datacenter=${DATACENTER:+-datacenter=$DATACENTER}

# Connect to 127.0.0.1 instead of localhost. The name localhost can also resolve to ::1, where any
# user of this machine could listen and steal the Consul token.
export CONSUL_HTTP_ADDR="${CONSUL_HTTP_ADDR:-127.0.0.1:8500}"
case ${CONSUL_HTTP_ADDR#http*://} in
localhost:*)
	echo "warning: localhost is unsafe: use 127.0.0.1 in the agent's certificate, if any, then in CONSUL_HTTP_ADDR"
	CONSUL_HTTP_ADDR=$(echo "$CONSUL_HTTP_ADDR" | sed s/localhost/127.0.0.1/)
	# Still verify the name localhost, as consul-exec does. The certificate may have no other name.
	export CONSUL_TLS_SERVER_NAME="${CONSUL_TLS_SERVER_NAME:-localhost}"
	;;
esac

fail() {
	echo "job failed: $1"
	exit 1
}

# Run consul-exec in the background. A shell delays its traps until a foreground command ends, but
# runs them immediately during "wait".
deploy() {
	consul-exec ${datacenter:+"$datacenter"} -service-name=web -min-available=50% \
		-min-healthy-time=30s -healthy-deadline=30s -command-timeout=5m "$@" <"$script" &
	wait $!
}

# On a signal, end consul-exec if it is running, and then exit without starting a rollback.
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

# Roll back only on exit status 2, which means that a node failed. The release is not necessarily at
# fault: see the summary that consul-exec prints for the cause.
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
