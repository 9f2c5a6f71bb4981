package consulexec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/url"
	"os"
	"os/user"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/catalog"
	"github.com/consulexec/consulexec/internal/consul"
	"github.com/consulexec/consulexec/internal/keys"
	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/runner"
)

const (
	// defaultHeartbeat is that of `consul exec`.
	defaultHeartbeat = 2 * time.Second

	// defaultAckTimeout is well above the 0.2 s that gossip takes on a LAN. It
	// leaves time for two further dispatches to a node that gossip has missed.
	defaultAckTimeout = 5 * time.Second

	// A running node counts as lost after lostHeartbeats missing heartbeats, but not
	// before minLostTimeout: an election on the servers may delay its agent for as
	// long.
	lostHeartbeats = 5
	minLostTimeout = 15 * time.Second

	// defaultRecovery is the recovery time of a run with an ID, unless WithRecovery
	// sets it.
	defaultRecovery = 2 * time.Minute

	// A node remembers a run for as long as it may be out of reach, plus the lost
	// timeout, plus stayMargin.
	retentionMargin = 35 * time.Second

	// maxDuration is ten years. Longer times count as that, so that sums do not overflow.
	maxDuration = 10 * 365 * 24 * time.Hour
)

// An Option is a setting for [New] and [Run]. If you give an option twice, the last
// value counts. Callbacks, which begin with On, add up: all of them are called, in
// the order given. [New] refuses a bad value with an [*OptionError].
type Option func(*config) error

// option returns the Option with this name, which calls set. If there are problems
// with its value, it returns the first of them instead.
func option(name string, value any, set func(*config), problems ...error) Option {
	given := badValue(name, value, cmp.Or(problems...))
	return func(c *config) error {
		if given.Err != nil {
			return given
		}
		set(c)
		c.options[name] = given
		return nil
	}
}

// notNil returns an option whose value is a function or a pointer.
func notNil(name, what string, isNil bool, set func(*config)) Option {
	if isNil {
		return option(name, nil, nil, errors.New("no "+what))
	}
	return option(name, redacted, set)
}

// on returns an option that adds a callback.
func on(event EventType, name string, isNil bool, callback listener) Option {
	return notNil(name, "function", isNil, func(c *config) { c.handlers[event] = append(c.handlers[event], callback) })
}

// refuse returns the problem of a value if it is bad, and otherwise nil.
func refuse(bad bool, format string, args ...any) error {
	if !bad {
		return nil
	}
	return fmt.Errorf(format, args...)
}

// config is what New makes of the command and the options. It does not change
// after New.
type config struct {
	spec   runner.Spec
	isStop bool // it only stops the run with the ID

	filter        nodeFilter
	names         []string // of WithNodes, each once, or nil
	catalogFilter string   // of WithFilter, or empty
	service       string   // the name of WithService, or empty
	minNodes      int
	maxNodes      int // how many nodes run the command; no limit if 0
	concurrency   int // no limit if 0
	maxFailures   int // no limit if 0
	batches       []nodes.Size
	gate          gate // or nil
	noDiscovery   bool
	noServers     bool
	noDown        bool
	noOutput      bool
	heartbeat     time.Duration
	ackTimeout    time.Duration
	lostTimeout   time.Duration
	recovery      time.Duration // none if 0
	id            string        // of WithID, or empty
	retention     time.Duration // of WithID

	prefix     string
	datacenter string
	token      string // of WithToken, or empty
	client     *api.Client
	connection *consul.Connection // of client

	logger   *slog.Logger
	handlers handlers
	options  map[string]*OptionError // each option that was given, as errors show it
}

// newConfig applies the options to the defaults. It returns everything that is
// wrong.
func newConfig(command string, options []Option) (*config, []error) {
	c := &config{
		spec:       runner.Spec{Command: command, MaxOutput: runner.NoLimit},
		heartbeat:  defaultHeartbeat,
		ackTimeout: defaultAckTimeout,
		prefix:     defaultPrefix,
		logger:     slog.New(slog.DiscardHandler),
		handlers:   make(handlers),
		options:    make(map[string]*OptionError),
	}
	var errs []error
	for i, option := range options {
		if option == nil {
			errs = append(errs, &OptionError{Option: "Option", Value: fmt.Sprint(i + 1), shown: fmt.Sprintf(" %d", i+1), Err: errors.New("is nil")})
		} else if err := option(c); err != nil {
			errs = append(errs, err)
		}
	}
	var err error
	if c.connection, err = consul.Connect(c.client); err == nil {
		c.client = c.connection.Client
	}
	errs = slices.Concat(errs, []error{c.checkCommand()}, c.checkCombination(), []error{c.checkEvent(), err})
	if c.id != "" && c.recovery == 0 {
		c.recovery = defaultRecovery
	}
	c.lostTimeout = max(lostHeartbeats*min(c.heartbeat, maxDuration), minLostTimeout)
	c.recovery, c.retention = min(c.recovery, maxDuration), min(c.retention, maxDuration)
	c.spec.RetainOutput, c.spec.Retention = c.recovery > 0, c.recovery+c.lostTimeout+retentionMargin
	c.spec.OrphanRetention = c.recovery + time.Minute
	if c.id != "" {
		c.spec.Retention = nodeRetention(c.retention)
	}
	return c, slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}

// nodeRetention returns how long nodes remember a run with an ID that is kept for so long.
func nodeRetention(keep time.Duration) time.Duration { return keep + 24*time.Hour }

// queryFor returns how long the run goes on asking a node that is out of reach what has
// become of the command. It is 0 for a plain job, because only the runner could answer.
func (c *config) queryFor() time.Duration {
	switch {
	case c.recovery > 0:
		return c.recovery
	case c.spec.NeedsRunner():
		return c.lostTimeout
	}
	return 0
}

// fromWindows matches a command whose last line ends in \r, or whose first line does. If
// there is a quotation mark before it, the \r may be part of a text.
var fromWindows = regexp.MustCompile(`^[^'"\n]*\r\n|\r\n*$`)

// checkCommand checks that the command reaches the agents unchanged, and that they can
// run it as intended. Its errors do not repeat the text, which may be secret.
func (c *config) checkCommand() error {
	command := c.spec.Command
	wrong := badValue("command", redacted, nil).because
	const byteOrderMark = "\ufeff"
	begin := strings.TrimLeftFunc(command, func(r rune) bool { return unicode.IsSpace(r) || string(r) == byteOrderMark })
	switch {
	case begin == "":
		return wrong("is empty")
	case strings.HasPrefix(begin, "#!") && begin != command:
		return wrong("its #! comes after white space or a byte-order mark: it has to be at the very beginning")
	case c.spec.IsScript():
		return c.checkScript(wrong)
	case strings.ContainsRune(command, 0):
		return wrong("has a NUL byte, which only a script that begins with #! may have")
	case c.spec.Shell == "" && fromWindows.MatchString(command):
		return wrong(`its lines end in \r, as on Windows: the shell would take that for a part of the last word`)
	case command[0] == '-' || command[0] == '+':
		c.spec.Command = " " + command // or the shell would take it for an option
	}
	return nil
}

// checkScript is checkCommand for a script.
func (c *config) checkScript(wrong func(format string, args ...any) error) error {
	line, _, _ := strings.Cut(c.spec.Command, "\n")
	if strings.HasSuffix(line, "\r") {
		return wrong(`its #! line ends in \r, as on Windows: no interpreter has such a name`)
	}
	interpreter, word, err := runner.Interpreter(c.spec.Command)
	switch {
	case err != nil:
		return wrong("%w", err)
	case interpreter == "":
		return wrong("its #! line names no interpreter")
	case len(interpreter) > runner.MaxArgLen || len(word) > runner.MaxArgLen:
		return wrong("its #! line is too long")
	case c.spec.Shell != "":
		return badValue("WithShell", c.spec.Shell, errors.New("the command is a script: its #! line names the interpreter"))
	}
	for i, arg := range c.spec.Args {
		if len(arg) > runner.MaxArgLen {
			return &OptionError{Option: "WithArgs", Err: fmt.Errorf("argument %d has %d bytes: a script's can have %d; WithStdin takes more", i+1, len(arg), runner.MaxArgLen)}
		}
	}
	return nil
}

// Options by what they ask of a run.
var (
	// These keep the job from going to all nodes at once, so they need to know the nodes.
	rolling = []string{"WithID", "WithBatches", "WithGate", "WithMaxNodes", "WithConcurrency", "WithMaxFailures"}

	needCatalog = []string{"WithFilter", "WithService", "WithoutServers", "WithoutDown"}
	inEvents    = []string{"WithNodes", "WithNodeRegexp", "WithServiceIDRegexp", "WithTagRegexp", "WithPrefix"}
)

// firstGiven returns the first of these options that was given, or nil.
func (c *config) firstGiven(options ...string) *OptionError {
	for _, name := range options {
		if given := c.options[name]; given != nil {
			return given
		}
	}
	return nil
}

// listGiven lists those of these options that were given, for errors.
func (c *config) listGiven(options ...string) string {
	var texts []string
	for _, name := range options {
		if given := c.options[name]; given != nil {
			texts = append(texts, name+given.shown)
		}
	}
	return strings.Join(texts, ", ")
}

// checkCombination refuses options that do not go with the others.
func (c *config) checkCombination() (errs []error) {
	check := func(bad bool, problem string, options ...string) {
		if given := c.firstGiven(options...); given != nil && bad {
			errs = append(errs, given.because("%s", problem))
		}
	}
	maxNodes := c.listGiven("WithMaxNodes")
	check(c.filter.service == nil, "needs WithServiceIDRegexp", "WithTagRegexp")
	check(c.maxNodes > 0 && c.minNodes > c.maxNodes, "want no more than "+maxNodes, "WithMinNodes")
	check(c.maxNodes > 0, "can't be combined with "+maxNodes, "WithID", "WithBatches", "WithGate")
	check(c.gate != nil && c.batches == nil, "can't be combined with WithGate alone, which is asked before a batch: give WithBatches too", "WithConcurrency")
	check(c.spec.Killable, "can't be combined with WithKillOnCancel: the commands keep running when this caller stops", "WithID")
	check(c.noDiscovery && c.names == nil, "needs to know the nodes: give WithNodes, or drop WithoutDiscovery", rolling...)
	check(c.noDiscovery, "needs Consul's catalog: drop WithoutDiscovery", needCatalog...)
	return errs
}

// needNodes returns an error if an option needs to know the nodes. reason says why they
// are not known.
func (c *config) needNodes(reason error) error {
	given := c.firstGiven(needCatalog...)
	if given == nil && c.names == nil {
		given = c.firstGiven(rolling...)
	}
	if given == nil {
		return nil
	}
	return fmt.Errorf("%s%s: the nodes are not known: %w", given.Option, given.shown, reason)
}

// byCatalog reports whether only the catalog can select the nodes.
func (c *config) byCatalog() bool { return c.catalogFilter != "" || c.service != "" }

// byName reports whether events address nodes by their names instead of by the
// filter for names.
func (c *config) byName() bool {
	return c.names != nil || c.byCatalog() || c.firstGiven(rolling...) != nil
}

// checkEvent refuses a selection that no event can carry.
func (c *config) checkEvent() error {
	longest := ""
	for _, name := range c.names {
		if len(regexp.QuoteMeta(name)) > len(regexp.QuoteMeta(longest)) {
			longest = name
		}
	}
	over := c.excess(longest)
	if over <= 0 {
		return nil
	}
	given := *c.firstGiven(inEvents...)
	given.shown = strings.TrimPrefix(c.listGiven(inEvents...), given.Option)
	if longest != "" {
		given.Value, given.shown = longest, fmt.Sprintf("%s with the name %q", given.shown, longest)
	}
	return given.because("%d bytes too long: the event may have %d in all", over, maxEventSize)
}

// excess returns by how many bytes the longest event for a node is too long for gossip.
// An empty name stands for an event for all nodes.
func (c *config) excess(name string) int {
	e := newEvent(c.prefix, c.filter, anySession)
	if name != "" || c.byName() {
		e = newEvent(keys.Layout{Prefix: c.prefix, Session: anySession}.EventPrefix(keys.LongestDispatch), c.filter, anySession)
		e.NodeFilter = nameFilter([]string{name})
	}
	return eventSize(e) - maxEventSize
}

// describeSelection lists the options that select nodes, for errors.
func (c *config) describeSelection() string {
	return cmp.Or(c.listGiven(append(inEvents, "WithFilter", "WithService", "WithoutServers")...), "any node")
}

// nodesConfig returns what the options say of nodes.
func (c *config) nodesConfig(id string) nodes.Config {
	asking := *c
	asking.filter = nodeFilter{}
	n := nodes.Config{
		QueryFor: c.queryFor(), Stderr: c.spec.Stderr,
		Heartbeat: c.heartbeat, AckTimeout: c.ackTimeout, LostTimeout: c.lostTimeout,
		MinNodes: c.minNodes, MaxNodes: c.maxNodes, Concurrency: c.concurrency, MaxFailures: c.maxFailures,
		Batches: c.batches, Gated: c.gate != nil, Date: time.Now,
		CanName:  func(name string) bool { return c.excess(name) <= 0 },
		CanQuery: func(name string) bool { return asking.excess(name) <= 0 },
	}
	switch {
	case c.noOutput:
		n.Keep = nodes.KeepNone
	case c.spec.MaxOutput != runner.NoLimit:
		n.Keep = nodes.KeepAll // the nodes limit the output themselves
	}
	if c.spec.NeedsRunner() {
		n.Mark = runner.Mark(id)
	}
	return n
}

// catalogSelection returns which nodes the options select. With an ID, those that have taken
// the command count too.
func (c *config) catalogSelection(taken func(name string) bool) catalog.Selection {
	want := catalog.Selection{Names: c.names, Node: c.filter.matchNode, Expression: c.catalogFilter, ServiceName: c.service, NoServers: c.noServers, NoDown: c.noDown, Acked: taken}
	if c.filter.service != nil {
		want.Service = c.filter.matchService
	}
	return want
}

// errDiscoveryOff says why a run WithoutDiscovery does not know its nodes.
var errDiscoveryOff = errors.New("WithoutDiscovery: only the nodes of WithNodes are known")

// findTargets asks the catalog which nodes to expect. If the catalog can't say, unknown has
// the reason, and found has the nodes of WithNodes, or none.
func (c *config) findTargets(ctx context.Context, client *consul.Client, patience time.Duration, taken func(string) bool) (found catalog.Nodes, unknown, err error) {
	if err = errDiscoveryOff; !c.noDiscovery {
		found, err = catalog.Find(ctx, client, patience, c.catalogSelection(taken))
	}
	if reason, refused := consul.RefusedFilter(err); refused {
		err = badValue("WithFilter", c.catalogFilter, fmt.Errorf("is refused by Consul: %s", reason))
	}
	if err == errDiscoveryOff || errors.Is(err, ErrPermissionDenied) && !consul.ByGateway(err) {
		unknown, err = err, c.needNodes(err)
	}
	if err != nil || unknown != nil && c.names == nil {
		return catalog.Nodes{}, unknown, err
	}
	if unknown != nil && found.Names == nil {
		found.Names = slices.DeleteFunc(slices.Clone(c.names), func(name string) bool { return !c.filter.matchNode(name) })
	}
	found.Names = slices.DeleteFunc(found.Names, func(name string) bool {
		tooLong := c.byName() && c.excess(name) > 0 // New has checked those of WithNodes
		if tooLong {
			found.Down = append(found.Down, catalog.DownNode{Name: name, Reason: fmt.Errorf("its name has %d bytes, which no event can carry", len(name))})
		}
		return tooLong
	})
	if len(found.Names) == 0 {
		found.Names, err = nil, c.noTargets(found)
	}
	return found, unknown, err
}

// noTargets returns the error of a run that has no living node.
func (c *config) noTargets(found catalog.Nodes) error {
	in := (&consul.Client{Datacenter: c.datacenter}).InDatacenter()
	err := fmt.Errorf("%w is alive%s (%s)", ErrNoTargets, in, c.describeSelection())
	switch {
	case len(found.Down) > 0: // they say why
	case found.OnlyServers:
		err = fmt.Errorf("%w: all that match are Consul's own servers", err)
	case c.service != "":
		err = fmt.Errorf("%w; WithService takes an exact name: see WithServiceIDRegexp", err)
	case c.filter.service != nil:
		err = fmt.Errorf("%w; WithServiceIDRegexp matches IDs, not names: see WithService", err)
	}
	return err
}

// WithNodes runs the command on exactly the nodes with these names, in this order.
// There may be thousands. A name that comes twice counts once. If a node is
// not in Consul's catalog, it ends as [StateNoResponse]. If other options select
// nodes too, a node must satisfy them as well.
func WithNodes(names ...string) Option {
	var unique []string
	seen := make(map[string]bool, len(names))
	for _, name := range names {
		switch {
		case name == "":
			return option("WithNodes", names, nil, errors.New("has an empty name"))
		case !utf8.ValidString(name):
			return option("WithNodes", name, nil, errors.New("is not valid UTF-8"))
		case !seen[name]:
			seen[name], unique = true, append(unique, name)
		}
	}
	count := cmp.Or(map[int]string{0: "()", 1: "(1 name)"}[len(unique)], fmt.Sprintf("(%d names)", len(unique)))
	return option("WithNodes", shown{text: count}, func(c *config) { c.names = slices.Clone(unique) },
		refuse(unique == nil, "has no name"))
}

// WithService runs the command only on nodes that have the service with exactly this
// name, whether it is healthy or not. So a deploy also reaches the nodes that the last
// one has broken. The token must be able to read the service and all nodes.
func WithService(name string) Option {
	unfit := path.Clean("/"+name) != "/"+name || strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) })
	return option("WithService", name, func(c *config) { c.service = name },
		refuse(name == "", "is empty"),
		refuse(unfit, "can't be part of a request to Consul: it is not a clean path, or has a character that can't be printed"))
}

// WithFilter runs the command only on nodes whose catalog entry satisfies an
// expression in Consul's filter language, as /v1/catalog/nodes takes it:
//
//	"rack" in Meta and Meta.rack != "b"
//
// Without the first half, nodes without a rack would match too. Parentheses may be
// nested six deep. The token must be able to read all nodes. If Consul refuses the
// expression, the run fails with an [*OptionError].
func WithFilter(expression string) Option {
	return option("WithFilter", expression, func(c *config) { c.catalogFilter = expression },
		refuse(strings.TrimSpace(expression) == "", "is empty"),
		refuse(nesting(expression) > maxNesting, "has parentheses nested more than %d deep, for which Consul's server takes too long", maxNesting))
}

// maxNesting is how deep the parentheses of WithFilter may be nested. With each
// level Consul's server takes three times as long, and with ten it does not answer.
const maxNesting = 6

// quoted matches the strings of an expression: in double quotes or backquotes.
var quoted = regexp.MustCompile(`(?s)"(\\.|[^"\\])*"?` + "|`[^`]*`?")

// nesting returns how deep the parentheses of an expression are nested.
func nesting(expression string) (deepest int) {
	depth := 0
	for _, r := range quoted.ReplaceAllString(expression, "") {
		switch r {
		case '(':
			depth++
			deepest = max(deepest, depth)
		case ')':
			depth--
		}
	}
	return deepest
}

// WithNodeRegexp runs the command only on nodes whose name matches re, as -node of
// `consul exec` does. re is a regular expression in Go's syntax, up to about 330
// bytes long. It is not anchored: "web-1" also matches web-10. For exact names use
// [WithNodes].
func WithNodeRegexp(re string) Option {
	return option("WithNodeRegexp", re, func(c *config) { c.filter.node = regexp.MustCompile(re) }, checkRegexp(re))
}

// WithServiceIDRegexp runs the command only on nodes whose agent has a service with a
// matching ID, as -service of `consul exec` does. re is a regular expression in
// Go's syntax and is not anchored. To select by the service's name use
// [WithService].
func WithServiceIDRegexp(re string) Option {
	return option("WithServiceIDRegexp", re, func(c *config) { c.filter.service = regexp.MustCompile(re) }, checkRegexp(re))
}

// WithTagRegexp runs the command only on nodes where a service that
// [WithServiceIDRegexp] selects has a matching tag, as -tag of `consul exec` does. re
// is a regular expression in Go's syntax and is not anchored. The option needs
// [WithServiceIDRegexp].
func WithTagRegexp(re string) Option {
	return option("WithTagRegexp", re, func(c *config) { c.filter.tag = regexp.MustCompile(re) }, checkRegexp(re))
}

func checkRegexp(re string) error {
	_, err := regexp.Compile(re)
	return cmp.Or(err, refuse(re == "", "is empty, which would match everything: leave the option out"))
}

// WithMaxNodes runs the command on n of the matching nodes: the first n that take
// it. The default is no limit. If a node does not take the job in time, another one
// gets it, and the run does not fail. If fewer than n nodes match, all of them run the
// command. If fewer than n take it because others do not respond, the run fails.
func WithMaxNodes(n int) Option {
	return option("WithMaxNodes", n, func(c *config) { c.maxNodes = n }, refuse(n <= 0, "is not positive"))
}

// WithMinNodes makes the run wait until at least n nodes have exited. The default
// is 0. If fewer exit, the run fails once it has heard nothing for the ack timeout
// (see [WithAckTimeout]). This helps most if the run does not know its nodes, as with
// [WithoutDiscovery].
func WithMinNodes(n int) Option {
	return option("WithMinNodes", n, func(c *config) { c.minNodes = n }, refuse(n < 0, "is negative"))
}

// WithDatacenter runs the command in the datacenter dc. The default is that of the
// agent. The run still goes through the same agent. To reach another datacenter with
// Consul 1.12 or later, that agent has to be a server. The token then needs service:read
// on "consul" and session:write on the servers of dc.
func WithDatacenter(dc string) Option {
	return option("WithDatacenter", dc, func(c *config) { c.datacenter = dc }, refuse(dc == "", "is empty"))
}

// WithoutServers leaves out Consul's own servers. Remote exec should be off there, because
// commands could read the servers' data, with all tokens. Without this option, such
// servers are nodes that do not respond. The token needs service:read on "consul".
func WithoutServers() Option {
	return option("WithoutServers", redacted, func(c *config) { c.noServers = true })
}

// WithoutDown leaves out nodes that are down before they can take the job. Without this
// option, the run reports each of them as [StateNoResponse] and fails. Consul keeps a
// machine that has crashed in its catalog for 72 h. Names that are not in the catalog at
// all still count.
func WithoutDown() Option {
	return option("WithoutDown", redacted, func(c *config) { c.noDown = true })
}

// WithoutDiscovery runs the command without asking Consul's catalog which nodes are
// alive. With [WithNodes], the run expects exactly those. Otherwise it ends as
// `consul exec` does: when no node is running the command and nothing has arrived
// for one heartbeat interval. Nodes that never answer are then missing from the
// [Result].
func WithoutDiscovery() Option {
	return option("WithoutDiscovery", redacted, func(c *config) { c.noDiscovery = true })
}

// WithArgs sets the arguments of the command or script: $1, $2 and so on. They need
// no quoting and may contain any bytes but NUL. Agents may log them, as they log
// the command.
//
// This command runs the first of args as a program, with the others as its
// arguments:
//
//	exec "$@"
func WithArgs(args ...string) Option {
	args = slices.Clone(args)
	i := slices.IndexFunc(args, func(arg string) bool { return strings.ContainsRune(arg, 0) })
	return option("WithArgs", redacted, func(c *config) { c.spec.Args = args },
		refuse(i >= 0, "argument %d has a NUL byte", i+1))
}

// WithEnv adds variables to the command's environment, which is otherwise that of
// the agent. A name has ASCII letters, digits and "_", and does not begin with a
// digit. A value is UTF-8 without NUL bytes. Name and value must have less than 128
// KiB together. Values do not appear in process arguments or agent logs. While the
// run lasts, they are in Consul's KV store.
func WithEnv(variables map[string]string) Option {
	variables = maps.Clone(variables)
	var problems []error
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		value := variables[name]
		size := len(name) + len("=") + len(value)
		before, _, hasValue := strings.Cut(name, "=") // no error may show a value
		problems = append(problems,
			refuse(hasValue, `variable %q: its name has a "="`, before),
			refuse(!variableName.MatchString(name), "variable %q: is not a name: want letters, digits and _, and no digit first", name),
			refuse(!utf8.ValidString(value), "variable %s: its value is not valid UTF-8", name),
			refuse(strings.ContainsRune(value, 0), "variable %s: its value has a NUL byte", name),
			refuse(size > runner.MaxArgLen, "variable %s: has %d bytes with its name: Linux starts no process with more than %d", name, size, runner.MaxArgLen))
	}
	return option("WithEnv", redacted, func(c *config) { c.spec.Env = variables }, problems...)
}

// variableName is a name that every shell takes.
var variableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// WithStdin sets the standard input of the command. The default is empty. The input
// may contain any bytes. It does not appear in process arguments or agent logs.
// While the run lasts, it is in Consul's KV store. For its size see [New].
func WithStdin(input []byte) Option {
	input = append([]byte(nil), input...) // nil if empty, which needs no runner
	return option("WithStdin", redacted, func(c *config) { c.spec.Stdin = input })
}

// WithShell sets the shell that runs the command: a path, or a name in the agent's
// PATH. The default is the agent's $SHELL, or /bin/sh if it has none. The shell
// gets "-c", the command, its own name as $0, and the arguments. [New] refuses the
// option for a script, which names its interpreter itself.
func WithShell(path string) Option {
	if len(path) > runner.MaxArgLen {
		return option("WithShell", redacted, nil, fmt.Errorf("has %d bytes", len(path)))
	}
	return option("WithShell", path, func(c *config) { c.spec.Shell = path },
		refuse(path == "", "is empty"),
		refuse(!utf8.ValidString(path), "is not valid UTF-8"),
		refuse(strings.ContainsRune(path, 0), "has a NUL byte"))
}

// WithCommandTimeout limits how long the command may run on each node. The default
// is no limit. d is rounded up to whole seconds. The node then ends the command's
// session: by SIGTERM, and 5 s later by SIGKILL. [NodeResult.TimedOut] is
// true, and the exit code is 124. If the command has exited but its children still
// hold its output, their output after d is lost. To limit the whole run, give [Run]
// a context with a deadline.
func WithCommandTimeout(d time.Duration) Option {
	whole := max(d, (d + time.Second - 1).Truncate(time.Second)) // the sum may overflow
	return option("WithCommandTimeout", d, func(c *config) { c.spec.Timeout = whole }, checkTime(d))
}

// WithKillOnCancel ends the command on all nodes if the run's context ends or a
// callback panics. By default, commands go on. Each node sends SIGTERM to the
// command's session, and 5 s later SIGKILL. The run waits for this: usually a
// second or two, and at most about 25 s, or longer with thousands of nodes. A node is
// [StateKilled] if no process of the session is left. A callback that hangs delays this by
// 5 s.
func WithKillOnCancel() Option {
	return option("WithKillOnCancel", redacted, func(c *config) { c.spec.Killable = true })
}

// WithReason says who wants this run, and why, in the system log of each node (facility
// authpriv): the run's ID, the user, host and PID of this program, the reason, and the
// command up to 500 bytes. The log never has a script, arguments, environment or input.
// If a node has no program logger, the command still runs. The reason may have 500 bytes.
func WithReason(text string) Option {
	if len(text) > maxLogged {
		return option("WithReason", redacted, nil, fmt.Errorf("has %d bytes: want at most %d", len(text), maxLogged))
	}
	return option("WithReason", text, func(c *config) { c.spec.Reason = text },
		refuse(strings.TrimSpace(text) == "", "is empty"))
}

// maxLogged is how many bytes of a reason and of a command the system log gets. Programs
// that write to it take a line of 1 KiB.
const maxLogged = 500

// WithMaxOutput limits the output of each node to its first n bytes. The node drops
// the rest, and the command does not notice. The [Result] keeps all n bytes. By
// default nothing is dropped: callbacks get all output, and the [Result] keeps its
// beginning. See [NodeResult.Output].
func WithMaxOutput(n int64) Option {
	return option("WithMaxOutput", n, func(c *config) { c.spec.MaxOutput = n }, refuse(n < 0, "is negative"))
}

// WithoutOutput has the [Result] keep no output, which saves memory. Callbacks and
// events still get all of it. [NodeResult.OutputBytes] still counts it, and
// [Result.Groups] still compares it. [NodeResult.Stderr] stays.
func WithoutOutput() Option {
	return option("WithoutOutput", redacted, func(c *config) { c.noOutput = true })
}

// WithStderr keeps standard error apart, for programs that parse the output. Output,
// [OnOutput] and [OnLine] then have standard output alone. When the command has ended,
// [NodeResult.Stderr] has the first and last 32 KiB of standard error. By default, both
// are one stream.
func WithStderr() Option {
	return option("WithStderr", redacted, func(c *config) { c.spec.Stderr = true })
}

// WithConcurrency runs the command on at most n nodes at once. The default is no
// limit. When one node ends, the next gets the job. The order is that of
// [WithNodes], or else by name. With [WithBatches], the limit applies within each
// batch.
func WithConcurrency(n int) Option {
	return option("WithConcurrency", n, func(c *config) { c.concurrency = n }, refuse(n <= 0, "is not positive"))
}

// WithBatches runs the command on one batch of nodes after another, ordered by name.
// To choose the order, and so the canary, use [WithNodes]. A size is a number, or a
// percentage of all nodes, rounded up. The last size repeats: "1", "10%", "50%" splits
// 100 nodes into 1, 10, 50 and 39. A batch starts when every node in the previous one
// has ended. If a whole batch fails, the run stops, unless [WithMaxFailures] sets the
// limit.
func WithBatches(sizes ...string) Option {
	if len(sizes) == 0 {
		return option("WithBatches", shown{text: "()"}, nil, errors.New("has no size"))
	}
	var batches []nodes.Size
	for _, size := range sizes {
		number, percent := strings.CutSuffix(size, "%")
		n, err := strconv.ParseUint(number, 10, 31)
		if err != nil || n == 0 || percent && n > 100 {
			return option("WithBatches", size, nil, errors.New(`is not a size: want a number of nodes, or a percentage of up to "100%"`))
		}
		batches = append(batches, nodes.Size{N: int(n), Percent: percent})
	}
	return option("WithBatches", batches, func(c *config) { c.batches = batches })
}

// WithGate calls gate before each batch of [WithBatches], or once without batches.
// next names the batch's nodes. soFar has the earlier batches; its Err is nil if all
// their nodes succeeded. An error ends the run, or only this call with [WithID]. gate
// gets the caller's context, runs on the goroutine of the callbacks, and may take hours.
//
// Consul's health checks lag behind by many seconds. So let the command itself wait
// until its service is well, or fail.
func WithGate(gate func(ctx context.Context, next []string, soFar *Result) error) Option {
	return notNil("WithGate", "function", gate == nil, func(c *config) { c.gate = gate })
}

// WithMaxFailures stops the run after n nodes have failed: no further node gets the
// job. The default is no limit. A node fails if its exit code is not 0, if it is
// lost, or if it does not respond. Commands that have started go on, and the run
// waits for them.
func WithMaxFailures(n int) Option {
	return option("WithMaxFailures", n, func(c *config) { c.maxFailures = n }, refuse(n <= 0, "is not positive"))
}

// WithRecovery lets the run go on while agents or Consul itself are out of reach
// for up to d. By default, a node may be lost if its agent restarts, or if one of
// Consul's servers fails at the wrong moment. With this option, nodes keep the
// output and the exit code for a while, and the run asks for them. Callbacks still
// get every byte once.
func WithRecovery(d time.Duration) Option {
	return option("WithRecovery", d, func(c *config) { c.recovery = d }, checkTime(d))
}

// WithID names an order, such as "deploy 57". However often and from wherever you repeat the
// call, each selected node runs the command once, whenever it is there. [Result.Retryable] says
// if a further call may bring more.
//
// The order can be repeated for ttl (at least 1 h) after its first call. Then the ID
// is spent, and calls run nothing. So choose more than the command, its gates and your own repairs
// may take. [WithRecovery] is on.
func WithID(id string, ttl time.Duration) Option {
	if id != "" && ttl < time.Hour {
		return option("WithID", shown{ttl.String(), fmt.Sprintf("(%q, %v)", id, ttl)}, nil, errors.New("want at least 1h"))
	}
	return option("WithID", id, func(c *config) { c.id, c.retention = id, ttl }, refuse(id == "", "is empty"))
}

// WithAckTimeout sets how long a node may take to acknowledge the job. The default
// is 5 s; on a LAN it usually takes 0.2 s. After that, the node is
// [StateNoResponse] and can no longer take the job. If d is at least 2 s, the run
// sends the job to silent nodes again, after one fifth and after two fifths of d.
// Time in which Consul is slow does not count.
func WithAckTimeout(d time.Duration) Option {
	return option("WithAckTimeout", d, func(c *config) { c.ackTimeout = d }, checkTime(d))
}

// checkTime also refuses a time such as 300, which Go takes for nanoseconds.
func checkTime(d time.Duration) error {
	return cmp.Or(refuse(d <= 0, "is not positive"), refuse(d < time.Millisecond, "want a unit, as in 5*time.Second"))
}

// WithHeartbeat sets how often a node reports that its command still runs, while the
// command prints nothing. The default is 2 s, the minimum 100 ms. Each heartbeat is
// a write through Raft on Consul's servers. A node that is silent for five
// intervals, and at least 15 s, is [StateLost]. This can happen sooner if its agent
// is down, and happens later with [WithRecovery].
func WithHeartbeat(interval time.Duration) Option {
	return option("WithHeartbeat", interval, func(c *config) { c.heartbeat = interval },
		refuse(interval <= 0 || interval >= time.Millisecond && interval < minHeartbeat, "is under %v", minHeartbeat),
		checkTime(interval))
}

// WithClient sets the client for Consul. The default client follows
// CONSUL_HTTP_ADDR, CONSUL_HTTP_TOKEN and the other variables of Consul's tools.
// Use one client for all runs of a program: together they then stay within Consul's
// limits for connections and events. A new client for each run leaves idle connections
// behind for 90 s. The client must use the default namespace and partition. Its HTTP
// client must not repeat requests by itself: nodes could run a plain command twice.
func WithClient(client *api.Client) Option {
	return notNil("WithClient", "client", client == nil, func(c *config) { c.client = client })
}

// WithToken sets the ACL token for this run. The default is the token of the
// client. The token appears in no log and no error.
func WithToken(token string) Option {
	if token == "" {
		return option("WithToken", token, nil, errors.New("is empty"))
	}
	return option("WithToken", redacted, func(c *config) { c.token = token },
		refuse(strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }), "has a character that can't be in an HTTP header"))
}

// WithPrefix sets the folder in Consul's KV store that holds the job while the run
// lasts. The default is "_rexec". The tokens of the run and of the agents need
// key:write on it.
func WithPrefix(prefix string) Option {
	return option("WithPrefix", prefix, func(c *config) { c.prefix = prefix }, checkPrefix(prefix))
}

// checkPrefix returns what is wrong with a key prefix. Agents join a key's
// parts with path.Join, so they would not find a job under a prefix that is not
// clean.
func checkPrefix(prefix string) error {
	decoded, _ := url.PathUnescape(prefix) // newer Consuls check that too
	over := len(marshal(eventPayload{keys.Layout{Prefix: prefix, Session: anySession}.EventPrefix(keys.LongestDispatch), anySession})) - maxEventPayload
	return cmp.Or(
		refuse(prefix == "", "is empty"),
		refuse(!utf8.ValidString(prefix), "is not valid UTF-8"),
		refuse(strings.ContainsFunc(prefix, unicode.IsControl), "has a control character, which Consul refuses"),
		refuse(strings.HasPrefix(prefix, "/"), "begins with a slash"),
		refuse(prefix == "." || strings.HasPrefix(prefix+"/", "../"), "climbs out of its folder"),
		refuse(strings.HasPrefix(prefix, " "), "begins with a space, which Consul refuses"),
		refuse(path.Clean(prefix) != prefix, "is not a clean path; use %q", path.Clean(prefix)),
		refuse(decoded != prefix && (strings.Contains(decoded, "..") || strings.Contains(decoded, " ")),
			"has escapes that decode to .. or a space, which Consul refuses"),
		refuse(over > 0, "is %d bytes too long: the event that carries it may have %d", over, maxEventPayload))
}

// WithLogger sets the logger of the run. The default logs nothing. Each step is
// logged at debug level, and anything unusual at warning level. The attribute "run"
// is the same in all lines of a run. Neither the token nor the command is logged.
//
// If the handler blocks for half a second, the run goes on without it. Then 1,000
// lines wait, also beyond the run's end. Further lines are dropped and counted.
func WithLogger(logger *slog.Logger) Option {
	return notNil("WithLogger", "logger", logger == nil, func(c *config) { c.logger = consul.Unblocked(logger) })
}

// withLogLine returns the job with the line that WithReason writes to the system log
// of each node. The values are quoted: a line break could forge a line.
func withLogLine(job runner.Spec, id string) runner.Spec {
	if job.Reason == "" {
		return job
	}
	name := strconv.Itoa(os.Getuid())
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	job.Reason = fmt.Sprintf("run=%q user=%q host=%q pid=%d reason=%q", id, name, consul.Hostname(), os.Getpid(), job.Reason)
	if !job.IsScript() {
		job.Reason += fmt.Sprintf(" command=%q", job.Command[:min(len(job.Command), maxLogged)])
	}
	return job
}
