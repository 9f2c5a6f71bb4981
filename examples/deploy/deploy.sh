#!/bin/sh
# Installs the release $1 of the service web on this node, and restarts it without dropping a request.
set -e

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

if [ -e /etc/consul.d/web.token ]; then # the token is needed only with ACLs
	export CONSUL_HTTP_TOKEN_FILE=/etc/consul.d/web.token
fi
case $1 in
"" | .* | */*)
	echo "invalid release: $1"
	exit 1
	;;
esac

# Install the release. Replace the next two lines with your own steps.
ls -d "/opt/web/releases/$1"
ln -sfT "releases/$1" /opt/web/current
sync # so that a power loss cannot undo the installation

# Drain the service. The traps end the maintenance when this script exits, even if the script fails
# or is terminated. Ignore an error in doing so, because the restart may deregister the service.
trap 'exit 143' TERM
trap 'consul maint -disable -service=web || true' EXIT
consul maint -enable -service=web -reason=deploy
sleep 20 # until the load balancer has noticed, and the last requests have ended

# Reset the service's failed state. Otherwise, systemd would refuse the restart after a crash loop.
sudo -n /usr/bin/systemctl reset-failed web || true

# Restart the service and wait for it to answer. Wait even if the restart fails, so that Consul's
# health check has time to notice the failure.
status=0
sudo -n /usr/bin/systemctl restart web || status=$?
if ! curl -fs -o /dev/null --noproxy '*' --retry 30 --retry-delay 1 --retry-all-errors \
	--max-time 5 --retry-max-time 30 http://127.0.0.1:8080/health; then
	echo "web has not started"
	exit 1
fi
exit "$status"
