#!/bin/sh
# Installs the release $1 of the service web on this node, and restarts it without dropping a request.
set -e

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

if [ -e /etc/consul.d/web.token ]; then # only ACLs need it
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
sync # so that a power loss cannot undo it

# Drain the service until this script ends, even if it fails or is terminated.
trap 'exit 143' TERM
trap 'consul maint -disable -service=web || true' EXIT # a restart may have deregistered it
consul maint -enable -service=web -reason=deploy
sleep 20 # until the load balancer has noticed, and the last requests have ended

# After a crash loop, systemd would refuse the restart.
sudo -n /usr/bin/systemctl reset-failed web || true

# Wait for the service even if the restart fails, so that Consul's check has time to notice.
status=0
sudo -n /usr/bin/systemctl restart web || status=$?
if ! curl -fs -o /dev/null --noproxy '*' --retry 30 --retry-delay 1 --retry-all-errors \
	--max-time 5 --retry-max-time 30 http://127.0.0.1:8080/health; then
	echo "web has not started"
	exit 1
fi
exit "$status"
