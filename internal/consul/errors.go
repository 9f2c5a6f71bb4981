package consul

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
)

var (
	// ErrPermissionDenied is in the error of a request that Consul refused
	// because the token lacks a permission.
	ErrPermissionDenied = errors.New("permission denied")

	// ErrSessionLost is in the error of a request whose session is gone.
	ErrSessionLost = errors.New("session lost")

	// ErrUnavailable is in the error of a request that Consul did not serve,
	// for a reason that a retry may mend.
	ErrUnavailable = errors.New("unavailable")
)

// What else an error can be marked as.
var (
	errOutage  = errors.New("Consul was reached before, and this is not Consul's own refusal")
	errStale   = errors.New("no answer on a reused connection")
	errNotSent = errors.New("the request was not made")
)

// marked is an error in which errors.Is also finds a mark. Its text does not change.
type marked struct {
	error
	mark error
}

func (e marked) Unwrap() error        { return e.error }
func (e marked) Is(target error) bool { return target == e.mark }

// Consul's own words in its answers.
const (
	full           = "too many concurrent connections" // http_max_conns_per_client
	rateLimited    = "rate limit exceeded"
	unknownToken   = "ACL not found"   // a server that follows may not know a fresh one for some seconds
	invalidSession = "invalid session" // to a write whose session is gone
	noWrites       = "Access is restricted"
	blocked        = "Endpoint is blocked by agent configuration"
	filterRefused  = "Failed to create boolean expression evaluator: "
)

// answer returns the answer to a request that failed. It is zero if there was none.
func answer(err error) (status api.StatusError) {
	errors.As(err, &status)
	return status
}

// network returns what has failed in the network. It is empty if nothing has.
func network(err error) *net.OpError {
	failure := new(net.OpError)
	errors.As(err, &failure)
	return failure
}

// says reports whether the answer contains one of these parts.
func says(err error, parts ...string) bool { return containsAny(answer(err).Body, parts...) }

func containsAny(text string, parts ...string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(text, part) })
}

// HasStatus reports whether Consul answered a request with this HTTP status.
func HasStatus(err error, code int) bool { return answer(err).Code == code }

// IsTransient reports whether a request that failed may succeed when it is
// repeated: Consul was not reached, did not answer, is overloaded, has no
// leader, or does not know a fresh token yet.
func IsTransient(err error) bool {
	switch code := answer(err).Code; {
	case says(err, unknownToken), errors.Is(err, errOutage):
		return true
	case errors.Is(err, ErrPermissionDenied), errors.Is(err, ErrSessionLost), isUntrusted(err), isPage(err), IsPermanent(err):
		return false
	default:
		return code >= 500 || code == http.StatusTooManyRequests ||
			code == 0 || // the connection: refused, reset, cut short, silent
			code == http.StatusRequestTimeout || // a gateway's, to a request that came slowly
			code == http.StatusNotFound // a gateway's, while it reloads: these endpoints exist in Consul
	}
}

// IsPermanent reports whether Consul itself says that it has not done what a request
// asks for, and never will.
func IsPermanent(err error) bool {
	return saysDenied(err) && !says(err, unknownToken) || says(err,
		invalidSession,
		"exceeds", // the event is too large for gossip
		"Invalid node filter",
		"Invalid service filter",
		"Invalid tag filter",
		filterRefused,
		"cross datacenter lock must be created at server agent",
		"invalid key name",
	)
}

// isFinal reports whether a retry can't help, although Consul has served the run
// before. A request that is too large for a gateway stays too large.
func isFinal(err error) bool {
	return IsPermanent(err) || errors.Is(err, ErrSessionLost) || HasStatus(err, http.StatusRequestEntityTooLarge)
}

// maxPage is how many bytes of a gateway's page an error keeps.
const maxPage = 100

// cutPage shortens an error that has the page of a gateway.
func cutPage(err error) error {
	status := answer(err)
	if len(status.Body) <= maxPage || !strings.HasPrefix(strings.TrimSpace(status.Body), "<") {
		return err
	}
	status.Body = strings.ToValidUTF8(status.Body[:maxPage], "") + "…"
	return status
}

// isUntrusted reports whether Consul was not reached because one side does not trust the
// certificate of the other.
func isUntrusted(err error) bool {
	return errors.As(err, new(*tls.CertificateVerificationError)) || wantsCertificate(err)
}

// isReset reports whether an established connection broke. If an answer came before the
// request was made, only the text of net/http's error says so.
func isReset(err error) bool {
	if broken := network(err); broken.Op != "" {
		return (broken.Op == "read" || broken.Op == "write") && !broken.Timeout()
	}
	var request *url.Error
	return errors.As(err, &request) && containsAny(request.Err.Error(), "readLoopPeekFailLocked", "server closed idle connection")
}

// NotSent reports whether a request that failed certainly had no effect, so
// that even a request that must not happen twice may be repeated.
func NotSent(err error) bool {
	// No other text is proof. An agent that loses its server tries again. So "No
	// cluster leader" or a 429 may be the answer to the second try, and the first may
	// have had its effect.
	return errors.Is(err, errNotSent) || network(err).Op == "dial" || isUntrusted(err) || says(err, full) && IsTransient(err)
}

// HadNoEffect reports whether Consul answered that it did nothing. For a write that is
// certain, because an agent tries it once. An event is tried again if the agent loses
// its server. Then the answer may be to the second try, and the first may have had its
// effect.
func HadNoEffect(err error) bool { return says(err, rateLimited, unknownToken) }

// saysDenied reports whether Consul refused a request because of a missing permission.
// If another server refused it, the status may be 500, but the text says why.
func saysDenied(err error) bool {
	return says(err, "Permission denied", "support disabled", unknownToken, noWrites, blocked)
}

// ByGateway reports whether a gateway, not Consul, refused a request because of a
// missing permission.
func ByGateway(err error) bool {
	return (HasStatus(err, http.StatusForbidden) || HasStatus(err, http.StatusUnauthorized)) && !saysDenied(err)
}

// wantsPassword reports whether a gateway wants a user and a password.
func wantsPassword(err error) bool {
	return HasStatus(err, http.StatusUnauthorized) && ByGateway(err)
}

// withPassword matches an address with a password, which the client takes for a part of the host.
var withPassword = regexp.MustCompile(`^https?://[^/]*:[^/]*%40`)

func hasPassword(err error) bool {
	request := new(url.Error)
	return errors.As(err, &request) && withPassword.MatchString(request.URL)
}

// wantsCertificate reports whether Consul has refused a connection because the client has
// no certificate that Consul trusts.
func wantsCertificate(err error) bool {
	return network(err).Op == "remote error" && strings.Contains(network(err).Err.Error(), "certificate")
}

// isPage reports whether a web page has answered, or Consul has no API at the path.
func isPage(err error) bool {
	return errors.As(err, new(*json.SyntaxError)) || says(err, "Invalid URL path")
}

// RefusedFilter reports whether Consul refused a list because of its filter
// expression, and why.
func RefusedFilter(err error) (reason string, refused bool) {
	_, reason, refused = strings.Cut(answer(err).Body, filterRefused)
	return strings.TrimSpace(reason), refused
}

// withReason replaces the error of a request that was cut short by the reason.
// It keeps the request's address.
func withReason(err, reason error) error {
	var at *url.Error
	if errors.As(err, &at) {
		return &url.Error{Op: at.Op, URL: at.URL, Err: reason}
	}
	return reason
}

// CheckAnswer returns an error if the answer to a query means nothing: it is
// not Consul's, or it is empty because the servers have no leader.
func CheckAnswer(meta *api.QueryMeta, empty bool) error {
	switch {
	case meta.LastIndex == 0:
		return errors.New("the answer has no index, so it is not Consul's")
	case empty && !meta.KnownLeader:
		return errors.New("the answer is empty, and the servers have no leader")
	}
	return nil
}
