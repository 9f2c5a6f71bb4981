package consulexec

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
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
	stayMargin = 35 * time.Second

	// longest is ten years. Longer times count as that, so that sums do not overflow.
	longest = 10 * 365 * 24 * time.Hour
)

// An Option is a setting for [New] and [Run]. If you give an option twice, the last
// value counts. Callbacks, which begin with On, add up: all of them are called, in
// the order given. [New] refuses a bad value with an [*OptionError].
type Option func(*config) error

// config is what New makes of the command and the options. It does not change
// after New.
type config struct {
	job   runner.Spec
	stops bool // it only stops the run with the ID

	filter      nodeFilter
	names       []string // of WithNodes, each once, or nil
	expression  string   // of WithFilter, or empty
	service     string   // the name of WithService, or empty
	minNodes    int
	maxNodes    int // how many nodes run the command; no limit if 0
	concurrency int // no limit if 0
	maxFailures int // no limit if 0
	batches     []nodes.Size
	gate        func(ctx context.Context, next []string, soFar *Result) error // or nil
	noDiscovery bool
	noServers   bool
	noDown      bool
	noOutput    bool
	heartbeat   time.Duration
	ackTimeout  time.Duration
	lostTimeout time.Duration
	recovery    time.Duration          // none if 0
	id          string                 // of WithID, or empty
	keep        time.Duration          // of WithID
	taken       func(name string) bool // nodes that have taken the command of the ID, or nil

	prefix     string
	datacenter string
	token      string // of WithToken, or empty
	client     *api.Client
	connection *consul.Connection // of client

	logger   *slog.Logger
	handlers handlers
	callback string // the option that gave the last handler, or empty
}

// newConfig applies the options to the defaults. It returns everything that is
// wrong.
func newConfig(command string, options []Option) (*config, []error) {
	c := &config{
		job:        runner.Spec{Command: command, MaxOutput: runner.NoLimit},
		heartbeat:  defaultHeartbeat,
		ackTimeout: defaultAckTimeout,
		prefix:     defaultPrefix,
		logger:     slog.New(slog.DiscardHandler),
		handlers:   make(handlers),
	}
	var errs []error
	for i, option := range options {
		if option == nil {
			errs = append(errs, &OptionError{Option: "Option", Value: fmt.Sprint(i + 1), shown: fmt.Sprintf(" %d", i+1), Err: errors.New("is nil")})
		} else if err := option(c); err != nil {
			errs = append(errs, err)
		}
	}
	errs = append(errs, c.checkCommand(), c.checkTag(), c.checkRolling(), c.checkCatalog(), c.checkEvent(), c.connect())
	if c.id != "" && c.recovery == 0 {
		c.recovery = defaultRecovery
	}
	c.lostTimeout = max(lostHeartbeats*min(c.heartbeat, longest), minLostTimeout)
	c.recovery, c.keep = min(c.recovery, longest), min(c.keep, longest)
	c.job.Keep, c.job.Stay = c.recovery > 0, c.recovery+c.lostTimeout+stayMargin
	if c.id != "" {
		c.job.Stay = stayOfID(c.keep)
	}
	return c, slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}

// stayOfID returns how long nodes remember a run with an ID that is kept for so long.
func stayOfID(keep time.Duration) time.Duration { return keep + 24*time.Hour }

// patience returns how long the run goes on asking a node that is out of reach what has
// become of the command. It is 0 for a plain job, because only the runner could answer.
func (c *config) patience() time.Duration {
	switch {
	case c.recovery > 0:
		return c.recovery
	case c.job.NeedsRunner():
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
	command := c.job.Command
	wrong := func(format string, args ...any) error {
		return &OptionError{Option: "command", Err: fmt.Errorf(format, args...)}
	}
	const byteOrderMark = "\ufeff"
	begin := strings.TrimLeftFunc(command, func(r rune) bool { return unicode.IsSpace(r) || string(r) == byteOrderMark })
	switch {
	case begin == "":
		return wrong("is empty")
	case strings.HasPrefix(begin, "#!") && begin != command:
		return wrong("its #! comes after white space or a byte-order mark: it has to be at the very beginning")
	case c.job.IsScript():
		return c.checkScript(wrong)
	case strings.ContainsRune(command, 0):
		return wrong("has a NUL byte, which only a script that begins with #! may have")
	case c.job.Shell == "" && fromWindows.MatchString(command):
		return wrong(`its lines end in \r, as on Windows: the shell would take that for a part of the last word`)
	case command[0] == '-' || command[0] == '+':
		c.job.Command = " " + command // or the shell would take it for an option
	}
	return nil
}

// checkScript is checkCommand for a script.
func (c *config) checkScript(wrong func(format string, args ...any) error) error {
	line, _, _ := strings.Cut(c.job.Command, "\n")
	if strings.HasSuffix(line, "\r") {
		return wrong(`its #! line ends in \r, as on Windows: no interpreter has such a name`)
	}
	interpreter, word, err := runner.Interpreter(c.job.Command)
	switch {
	case err != nil:
		return wrong("%w", err)
	case interpreter == "":
		return wrong("its #! line names no interpreter")
	case len(interpreter) > runner.MaxWord || len(word) > runner.MaxWord:
		return wrong("its #! line is too long")
	case c.job.Shell != "":
		return badValue("WithShell", c.job.Shell, errors.New("the command is a script: its #! line names the interpreter"))
	}
	for i, arg := range c.job.Args {
		if len(arg) > runner.MaxWord {
			return &OptionError{Option: "WithArgs", Err: fmt.Errorf("argument %d has %d bytes: a script's can have %d; WithStdin takes more", i+1, len(arg), runner.MaxWord)}
		}
	}
	return nil
}

func (c *config) checkTag() error {
	if c.filter.tag != nil && c.filter.service == nil {
		return badValue("WithTagRegexp", c.filter.tag.String(), errors.New("needs WithServiceIDRegexp"))
	}
	return nil
}

// checkRolling checks the options that say how many nodes run the command, and when.
func (c *config) checkRolling() error {
	if c.maxNodes > 0 && c.minNodes > c.maxNodes {
		return &OptionError{
			Option: "WithMinNodes", Value: fmt.Sprint(c.minNodes), shown: fmt.Sprintf("(%d) and WithMaxNodes(%d)", c.minNodes, c.maxNodes),
			Err: errors.New("want no more than the maximum"),
		}
	}
	given := c.rolling()
	switch {
	case given != nil && c.noDiscovery && c.names == nil:
		given.Err = errors.New("needs to know the nodes: give WithNodes, or drop WithoutDiscovery")
	case c.maxNodes > 0 && given.Option != "WithMaxNodes":
		given.Err = fmt.Errorf("can't be combined with WithMaxNodes(%d)", c.maxNodes)
	case c.gate != nil && c.concurrency > 0 && c.batches == nil:
		given = badValue("WithConcurrency", c.concurrency, errors.New("can't be combined with WithGate alone, which is asked before a batch: give WithBatches too"))
	case c.id != "" && c.job.Killable:
		given = badValue("WithID", c.id, errors.New("can't be combined with WithKillOnCancel: the run goes on when this caller stops"))
	default:
		return nil
	}
	return given
}

// checkCatalog checks the options that need the catalog.
func (c *config) checkCatalog() error {
	given := c.needsCatalog()
	if given == nil || !c.noDiscovery {
		return nil
	}
	given.Err = errors.New("needs Consul's catalog: drop WithoutDiscovery")
	return given
}

// rolling returns the first of the given options that keep the job from being offered
// to all nodes at once, or nil. Such an option needs to know the nodes. The order
// counts: WithMaxNodes can be combined only with the options that follow it here.
func (c *config) rolling() *OptionError {
	switch {
	case c.id != "":
		return badValue("WithID", c.id, nil)
	case c.batches != nil:
		return badValue("WithBatches", c.batches, nil)
	case c.gate != nil:
		return &OptionError{Option: "WithGate"}
	case c.maxNodes > 0:
		return badValue("WithMaxNodes", c.maxNodes, nil)
	case c.concurrency > 0:
		return badValue("WithConcurrency", c.concurrency, nil)
	case c.maxFailures > 0:
		return badValue("WithMaxFailures", c.maxFailures, nil)
	}
	return nil
}

// byCatalog returns the option by which only the catalog can select nodes, or nil.
func (c *config) byCatalog() *OptionError {
	switch {
	case c.expression != "":
		return badValue("WithFilter", c.expression, nil)
	case c.service != "":
		return badValue("WithService", c.service, nil)
	}
	return nil
}

// needsCatalog returns an option that can't do without the catalog, or nil.
func (c *config) needsCatalog() *OptionError {
	switch given := c.byCatalog(); {
	case given != nil:
		return given
	case c.noServers:
		return &OptionError{Option: "WithoutServers"}
	case c.noDown:
		return &OptionError{Option: "WithoutDown"}
	}
	return nil
}

// needNodes returns an error if an option needs to know the nodes. reason says why they
// are not known.
func (c *config) needNodes(reason error) error {
	given := c.needsCatalog()
	if given == nil && c.names == nil {
		given = c.rolling()
	}
	if given == nil {
		return nil
	}
	return fmt.Errorf("%s%s: the nodes are not known: %w", given.Option, given.shown, reason)
}

// byName reports whether events address nodes by their names instead of by the
// filter for names.
func (c *config) byName() bool {
	return c.names != nil || c.rolling() != nil || c.byCatalog() != nil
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
	text := strings.Join(c.inEvents(), ", ")
	option, rest, _ := strings.Cut(text, "(")
	value := longest
	if quoted, err := strconv.QuotedPrefix(rest); err == nil {
		value, _ = strconv.Unquote(quoted)
	}
	if longest != "" {
		text += fmt.Sprintf(" with the name %q", longest)
	}
	return &OptionError{
		Option: option, Value: value, shown: text[len(option):],
		Err: fmt.Errorf("%d bytes too long: the event may have %d in all", over, maxEventSize),
	}
}

// excess returns by how many bytes the longest event for a node is too long for gossip.
// An empty name stands for an event for all nodes.
func (c *config) excess(name string) int {
	session := strings.Repeat("x", sessionIDLength)
	e := newEvent(c.prefix, c.filter, session)
	if name != "" || c.byName() {
		e = newEvent(dispatchPrefix(c.prefix, session, longestDispatch), c.filter, session)
		e.NodeFilter = nameFilter([]string{name})
	}
	return eventSize(e) - maxEventSize
}

// inEvents lists the options that make events longer, for errors.
func (c *config) inEvents() (given []string) {
	if c.names != nil {
		unit := "names"
		if len(c.names) == 1 {
			unit = "name"
		}
		given = append(given, fmt.Sprintf("WithNodes(%d %s)", len(c.names), unit))
	}
	for _, part := range []struct {
		option string
		re     *regexp.Regexp
	}{{"WithNodeRegexp", c.filter.node}, {"WithServiceIDRegexp", c.filter.service}, {"WithTagRegexp", c.filter.tag}} {
		if part.re != nil {
			given = append(given, fmt.Sprintf("%s(%q)", part.option, part.re))
		}
	}
	if c.prefix != defaultPrefix {
		given = append(given, fmt.Sprintf("WithPrefix(%q)", c.prefix))
	}
	return given
}

// selection lists the options that select nodes, for errors.
func (c *config) selection() string {
	given := c.inEvents()
	if c.expression != "" {
		given = append(given, fmt.Sprintf("WithFilter(%q)", c.expression))
	}
	if c.service != "" {
		given = append(given, fmt.Sprintf("WithService(%q)", c.service))
	}
	if c.noServers {
		given = append(given, "WithoutServers")
	}
	if given == nil {
		return "any node"
	}
	return strings.Join(given, ", ")
}

// noTargets returns the error of a run that has no living node.
func (c *config) noTargets(found catalog.Nodes) error {
	in := (&consul.Client{Datacenter: c.datacenter}).In()
	err := fmt.Errorf("%w is alive%s (%s)", ErrNoTargets, in, c.selection())
	switch {
	case len(found.Absent) > 0: // they say why
	case found.None:
		err = fmt.Errorf("%w: all that match are Consul's own servers", err)
	case c.service != "":
		err = fmt.Errorf("%w; WithService takes an exact name: see WithServiceIDRegexp", err)
	case c.filter.service != nil:
		err = fmt.Errorf("%w; WithServiceIDRegexp matches IDs, not names: see WithService", err)
	}
	return err
}

// connect finds the client, unless WithClient gave one. It touches no network.
func (c *config) connect() (err error) {
	if c.connection != nil {
		return nil
	}
	if c.client != nil {
		c.connection = consul.Given(c.client)
		return nil
	}
	if c.connection, err = consul.Connect(); err != nil {
		return err
	}
	c.client = c.connection.Client
	return nil
}

// WithNodes runs the command on exactly the nodes with these names, in this order.
// There may be thousands. A name that comes twice counts once. If a node is
// not in Consul's catalog, it ends as [StateNoResponse]. If other options select
// nodes too, a node must satisfy them as well.
func WithNodes(names ...string) Option {
	names = slices.Clone(names)
	return func(c *config) error {
		if len(names) == 0 {
			return &OptionError{Option: "WithNodes", shown: "()", Err: errors.New("has no name")}
		}
		c.names = make([]string, 0, len(names))
		seen := make(map[string]bool, len(names))
		for _, name := range names {
			switch {
			case name == "":
				return badValue("WithNodes", names, errors.New("has an empty name"))
			case !utf8.ValidString(name):
				return badValue("WithNodes", name, errors.New("is not valid UTF-8"))
			case !seen[name]:
				seen[name] = true
				c.names = append(c.names, name)
			}
		}
		return nil
	}
}

// WithService runs the command only on nodes that have the service with exactly this
// name, whether it is healthy or not. So a deploy also reaches the nodes that the last
// one has broken. The token must be able to read the service and all nodes.
func WithService(name string) Option {
	return func(c *config) error {
		clean := path.Clean("/" + name)
		switch {
		case name == "":
			return badValue("WithService", name, errors.New("is empty"))
		case clean != "/"+name, strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) }):
			return badValue("WithService", name, errors.New("can't be part of a request to Consul: it is not a clean path, or has a character that can't be printed"))
		}
		c.service = name
		return nil
	}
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
	return func(c *config) error {
		if strings.TrimSpace(expression) == "" {
			return badValue("WithFilter", expression, errors.New("is empty"))
		}
		if nesting(expression) > maxNesting {
			return badValue("WithFilter", expression, fmt.Errorf("has parentheses nested more than %d deep, for which Consul's server takes too long", maxNesting))
		}
		c.expression = expression
		return nil
	}
}

// maxNesting is how deep the parentheses of WithFilter may be nested. With each
// level Consul's server takes three times as long, and with ten it does not answer.
const maxNesting = 6

// nesting returns how deep the parentheses of an expression are nested. It ignores
// those in strings, which are in double quotes or backquotes.
func nesting(expression string) (deepest int) {
	depth, quote := 0, rune(0)
	escaped := false
	for _, r := range expression {
		switch {
		case escaped:
			escaped = false
		case quote == '"' && r == '\\':
			escaped = true
		case quote != 0:
			if r == quote {
				quote = 0
			}
		case r == '"' || r == '`':
			quote = r
		case r == '(':
			depth++
			deepest = max(deepest, depth)
		case r == ')':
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
	return func(c *config) error { return compile(&c.filter.node, "WithNodeRegexp", re) }
}

// WithServiceIDRegexp runs the command only on nodes whose agent has a service with a
// matching ID, as -service of `consul exec` does. re is a regular expression in
// Go's syntax and is not anchored. To select by the service's name use
// [WithService].
func WithServiceIDRegexp(re string) Option {
	return func(c *config) error { return compile(&c.filter.service, "WithServiceIDRegexp", re) }
}

// WithTagRegexp runs the command only on nodes where a service that
// [WithServiceIDRegexp] selects has a matching tag, as -tag of `consul exec` does. re
// is a regular expression in Go's syntax and is not anchored. The option needs
// [WithServiceIDRegexp].
func WithTagRegexp(re string) Option {
	return func(c *config) error { return compile(&c.filter.tag, "WithTagRegexp", re) }
}

func compile(to **regexp.Regexp, option, re string) error {
	if re == "" {
		return badValue(option, re, errors.New("is empty, which would match everything: leave the option out"))
	}
	compiled, err := regexp.Compile(re)
	if err != nil {
		return badValue(option, re, err)
	}
	*to = compiled
	return nil
}

// WithMaxNodes runs the command on n of the matching nodes: the first n that take
// it. The default is no limit. If a node does not take the job in time, another one
// gets it, and the run does not fail. If fewer than n nodes match, all of them run the
// command. If fewer than n take it because others do not respond, the run fails.
func WithMaxNodes(n int) Option {
	return func(c *config) error { return setAtLeastOne(&c.maxNodes, "WithMaxNodes", n) }
}

// WithMinNodes makes the run wait until at least n nodes have exited. The default
// is 0. If fewer exit, the run fails once it has heard nothing for the ack timeout
// (see [WithAckTimeout]). This helps most if the run does not know its nodes, as with
// [WithoutDiscovery].
func WithMinNodes(n int) Option {
	return func(c *config) error {
		if n < 0 {
			return badValue("WithMinNodes", n, errors.New("is negative"))
		}
		c.minNodes = n
		return nil
	}
}

// WithDatacenter runs the command in the datacenter dc. The default is that of the
// agent. The run still goes through the same agent. To reach another datacenter with
// Consul 1.12 or later, that agent has to be a server. The token then needs service:read
// on "consul" and session:write on the servers of dc.
func WithDatacenter(dc string) Option {
	return func(c *config) error {
		if dc == "" {
			return badValue("WithDatacenter", dc, errors.New("is empty"))
		}
		c.datacenter = dc
		return nil
	}
}

// WithoutServers leaves out Consul's own servers. Remote exec should be off there, because
// commands could read the servers' data, with all tokens. Without this option, such
// servers are nodes that do not respond. The token needs service:read on "consul".
func WithoutServers() Option {
	return func(c *config) error {
		c.noServers = true
		return nil
	}
}

// WithoutDown leaves out nodes that are down before they can take the job. Without this
// option, the run reports each of them as [StateNoResponse] and fails. Consul keeps a
// machine that has crashed in its catalog for 72 h. Names that are not in the catalog at
// all still count.
func WithoutDown() Option {
	return func(c *config) error {
		c.noDown = true
		return nil
	}
}

// WithoutDiscovery runs the command without asking Consul's catalog which nodes are
// alive. With [WithNodes], the run expects exactly those. Otherwise it ends as
// `consul exec` does: when no node is running the command and nothing has arrived
// for one heartbeat interval. Nodes that never answer are then missing from the
// [Result].
func WithoutDiscovery() Option {
	return func(c *config) error {
		c.noDiscovery = true
		return nil
	}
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
	return func(c *config) error {
		for i, arg := range args {
			if strings.ContainsRune(arg, 0) {
				return &OptionError{Option: "WithArgs", Err: fmt.Errorf("argument %d has a NUL byte", i+1)}
			}
		}
		c.job.Args = args
		return nil
	}
}

// WithEnv adds variables to the command's environment, which is otherwise that of
// the agent. A name has ASCII letters, digits and "_", and does not begin with a
// digit. A value is UTF-8 without NUL bytes. Name and value must have less than 128
// KiB together. Values do not appear in process arguments or agent logs. While the
// run lasts, they are in Consul's KV store.
func WithEnv(variables map[string]string) Option {
	variables = maps.Clone(variables)
	return func(c *config) error {
		for _, name := range slices.Sorted(maps.Keys(variables)) {
			if err := checkVariable(name, variables[name]); err != nil {
				return &OptionError{Option: "WithEnv", Err: err}
			}
		}
		c.job.Env = variables
		return nil
	}
}

// variableName is a name that every shell takes.
var variableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// checkVariable refuses a variable that a shell or a process can't have. Its error
// never has the value.
func checkVariable(name, value string) error {
	if before, _, found := strings.Cut(name, "="); found {
		return fmt.Errorf("variable %q: its name has a \"=\"", before) // a value may follow
	}
	switch size := len(name) + len("=") + len(value); {
	case !variableName.MatchString(name):
		return fmt.Errorf("variable %q: is not a name: want letters, digits and _, and no digit first", name)
	case !utf8.ValidString(value):
		return fmt.Errorf("variable %s: its value is not valid UTF-8", name)
	case strings.ContainsRune(value, 0):
		return fmt.Errorf("variable %s: its value has a NUL byte", name)
	case size > runner.MaxWord:
		return fmt.Errorf("variable %s: has %d bytes with its name: Linux starts no process with more than %d", name, size, runner.MaxWord)
	}
	return nil
}

// WithStdin sets the standard input of the command. The default is empty. The input
// may contain any bytes. It does not appear in process arguments or agent logs.
// While the run lasts, it is in Consul's KV store. For its size see [New].
func WithStdin(input []byte) Option {
	input = append([]byte(nil), input...) // nil if empty, which needs no runner
	return func(c *config) error {
		c.job.Stdin = input
		return nil
	}
}

// WithShell sets the shell that runs the command: a path, or a name in the agent's
// PATH. The default is the agent's $SHELL, or /bin/sh if it has none. The shell
// gets "-c", the command, its own name as $0, and the arguments. [New] refuses the
// option for a script, which names its interpreter itself.
func WithShell(path string) Option {
	return func(c *config) error {
		switch {
		case path == "":
			return badValue("WithShell", path, errors.New("is empty"))
		case !utf8.ValidString(path):
			return badValue("WithShell", path, errors.New("is not valid UTF-8"))
		case strings.ContainsRune(path, 0):
			return badValue("WithShell", path, errors.New("has a NUL byte"))
		case len(path) > runner.MaxWord:
			return &OptionError{Option: "WithShell", Err: fmt.Errorf("has %d bytes", len(path))}
		}
		c.job.Shell = path
		return nil
	}
}

// WithCommandTimeout limits how long the command may run on each node. The default
// is no limit. d is rounded up to whole seconds. The node then ends the command's
// process group: by SIGTERM, and 5 s later by SIGKILL. [NodeResult.TimedOut] is
// true, and the exit code is 124. If the command has exited but its children still
// hold its output, their output after d is lost. To limit the whole run, give [Run]
// a context with a deadline.
func WithCommandTimeout(d time.Duration) Option {
	return func(c *config) error {
		err := setTime(&c.job.Timeout, "WithCommandTimeout", d)
		if rest := d % time.Second; err == nil && rest > 0 && d < math.MaxInt64-time.Second {
			c.job.Timeout += time.Second - rest
		}
		return err
	}
}

// WithKillOnCancel ends the command on all nodes if the run's context ends or a
// callback panics. By default, commands go on. Each node sends SIGTERM to the
// command's process group, and 5 s later SIGKILL. The run waits for this: usually a
// second or two, and at most about 20 s, or longer with thousands of nodes. A node is
// [StateKilled] if no process of the group is left. A callback that hangs delays this by
// 5 s.
func WithKillOnCancel() Option {
	return func(c *config) error {
		c.job.Killable = true
		return nil
	}
}

// WithReason says who wants this run, and why, in the system log of each node (facility
// authpriv): the run's ID, the user, host and PID of this program, the reason, and the
// command up to 500 bytes. The log never has a script, arguments, environment or input.
// If a node has no program logger, the command still runs. The reason may have 500 bytes.
func WithReason(text string) Option {
	return func(c *config) error {
		switch {
		case strings.TrimSpace(text) == "":
			return badValue("WithReason", text, errors.New("is empty"))
		case len(text) > maxLogged:
			return &OptionError{Option: "WithReason", Err: fmt.Errorf("has %d bytes: want at most %d", len(text), maxLogged)}
		}
		c.job.Reason = text
		return nil
	}
}

// maxLogged is how many bytes of a reason and of a command the system log gets. Programs
// that write to it take a line of 1 KiB.
const maxLogged = 500

// WithMaxOutput limits the output of each node to its first n bytes. The node drops
// the rest, and the command does not notice. The [Result] keeps all n bytes. By
// default nothing is dropped: callbacks get all output, and the [Result] keeps its
// beginning. See [NodeResult.Output].
func WithMaxOutput(n int64) Option {
	return func(c *config) error {
		if n < 0 {
			return badValue("WithMaxOutput", n, errors.New("is negative"))
		}
		c.job.MaxOutput = n
		return nil
	}
}

// WithoutOutput has the [Result] keep no output, which saves memory. Callbacks and
// events still get all of it. [NodeResult.OutputBytes] still counts it, and
// [Result.Groups] still compares it. [NodeResult.Stderr] stays.
func WithoutOutput() Option {
	return func(c *config) error {
		c.noOutput = true
		return nil
	}
}

// WithStderr keeps standard error apart, for programs that parse the output. Output,
// [OnOutput] and [OnLine] then have standard output alone. When the command has ended,
// [NodeResult.Stderr] has the first and last 32 KiB of standard error. By default, both
// are one stream.
func WithStderr() Option {
	return func(c *config) error {
		c.job.Stderr = true
		return nil
	}
}

// WithConcurrency runs the command on at most n nodes at once. The default is no
// limit. When one node ends, the next gets the job. The order is that of
// [WithNodes], or else by name. With [WithBatches], the limit applies within each
// batch.
func WithConcurrency(n int) Option {
	return func(c *config) error { return setAtLeastOne(&c.concurrency, "WithConcurrency", n) }
}

// WithBatches runs the command on one batch of nodes after another. The order is that
// of [WithNodes], or else by name. A size is a number, or a percentage of all nodes,
// rounded up. The last size repeats: "1", "10%", "50%" splits 100 nodes into 1, 10, 50
// and 39. The next batch starts when every node in the previous one has ended. If a
// whole batch fails, the run stops. With [WithMaxFailures], only its limit stops
// the run.
func WithBatches(sizes ...string) Option {
	sizes = slices.Clone(sizes)
	return func(c *config) error {
		if len(sizes) == 0 {
			return &OptionError{Option: "WithBatches", shown: "()", Err: errors.New("has no size")}
		}
		c.batches = nil
		for _, size := range sizes {
			number, percent := strings.CutSuffix(size, "%")
			n, err := strconv.ParseUint(number, 10, 31)
			if err != nil || n == 0 || percent && n > 100 {
				return badValue("WithBatches", size, errors.New(`is not a size: want a number of nodes, or a percentage of up to "100%"`))
			}
			c.batches = append(c.batches, nodes.Size{N: int(n), Percent: percent})
		}
		return nil
	}
}

// WithGate calls gate before each batch of [WithBatches], or once without batches.
// next names the batch's nodes. soFar has the earlier batches; its Err is nil if all
// their nodes succeeded. An error ends the run, or only this call with [WithID]. gate
// gets the caller's context, runs on the goroutine of the callbacks, and may take hours.
//
// Consul's health checks lag behind by many seconds. So let the command itself wait
// until its service is well, or fail.
func WithGate(gate func(ctx context.Context, next []string, soFar *Result) error) Option {
	return func(c *config) error {
		if gate == nil {
			return badValue("WithGate", nil, errors.New("no function"))
		}
		c.gate = gate
		return nil
	}
}

// WithMaxFailures stops the run after n nodes have failed: no further node gets the
// job. The default is no limit. A node fails if its exit code is not 0, if it is
// lost, or if it does not respond. Commands that have started go on, and the run
// waits for them.
func WithMaxFailures(n int) Option {
	return func(c *config) error { return setAtLeastOne(&c.maxFailures, "WithMaxFailures", n) }
}

func setAtLeastOne(to *int, option string, n int) error {
	if n <= 0 {
		return badValue(option, n, errors.New("is not positive"))
	}
	*to = n
	return nil
}

// WithRecovery lets the run go on while agents or Consul itself are out of reach
// for up to d. By default, a node may be lost if its agent restarts, or if one of
// Consul's servers fails at the wrong moment. With this option, nodes keep the
// output and the exit code for a while, and the run asks for them. Callbacks still
// get every byte once.
func WithRecovery(d time.Duration) Option {
	return func(c *config) error { return setTime(&c.recovery, "WithRecovery", d) }
}

// WithID names an order, such as "deploy 57". However often and from wherever you repeat the
// call, each selected node runs the command once, whenever it is there. [Result.Retry] says
// if a further call may bring more.
//
// The order can be repeated for the time keep (at least 1 h) after its first call. Then the ID
// is spent, and calls run nothing. So choose more than the command, its gates and your own repairs
// may take. [WithRecovery] is on.
func WithID(id string, keep time.Duration) Option {
	return func(c *config) error {
		switch {
		case id == "":
			return badValue("WithID", id, errors.New("is empty"))
		case keep < time.Hour:
			return &OptionError{Option: "WithID", Value: fmt.Sprint(keep), shown: fmt.Sprintf("(%q, %v)", id, keep), Err: errors.New("want at least 1h")}
		}
		c.id, c.keep = id, keep
		return nil
	}
}

// WithAckTimeout sets how long a node may take to acknowledge the job. The default
// is 5 s; on a LAN it usually takes 0.2 s. After that, the node is
// [StateNoResponse] and can no longer take the job. If d is at least 2 s, the run
// sends the job to silent nodes again, after one fifth and after two fifths of d.
func WithAckTimeout(d time.Duration) Option {
	return func(c *config) error { return setTime(&c.ackTimeout, "WithAckTimeout", d) }
}

func setTime(to *time.Duration, option string, d time.Duration) error {
	switch {
	case d <= 0:
		return badValue(option, d, errors.New("is not positive"))
	case d < time.Millisecond: // as 300 is, which Go takes for nanoseconds
		return badValue(option, d, errors.New("want a unit, as in 5*time.Second"))
	}
	*to = d
	return nil
}

// WithHeartbeat sets how often a node reports that its command still runs, while the
// command prints nothing. The default is 2 s, the minimum 100 ms. Each heartbeat is
// a write through Raft on Consul's servers. A node that is silent for five
// intervals, and at least 15 s, is [StateLost]. This can happen sooner if its agent
// is down, and happens later with [WithRecovery].
func WithHeartbeat(interval time.Duration) Option {
	return func(c *config) error {
		if interval <= 0 || interval >= time.Millisecond && interval < minHeartbeat {
			return badValue("WithHeartbeat", interval, fmt.Errorf("is under %v", minHeartbeat))
		}
		return setTime(&c.heartbeat, "WithHeartbeat", interval)
	}
}

// WithClient sets the client for Consul. The default client follows
// CONSUL_HTTP_ADDR, CONSUL_HTTP_TOKEN and the other variables of Consul's tools.
// Use one client for all runs of a program: together they then stay within Consul's
// limits for connections and events. A new client for each run leaves idle connections
// behind for 90 s. The client must use the default namespace and partition. Its HTTP
// client must not repeat requests by itself: nodes could run a plain command twice.
func WithClient(client *api.Client) Option {
	return func(c *config) error {
		if client == nil {
			return badValue("WithClient", nil, errors.New("no client"))
		}
		c.client = client
		return nil
	}
}

// WithToken sets the ACL token for this run. The default is the token of the
// client. The token appears in no log and no error.
func WithToken(token string) Option {
	return func(c *config) error {
		switch {
		case token == "":
			return badValue("WithToken", token, errors.New("is empty"))
		case strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }):
			return &OptionError{Option: "WithToken", Err: errors.New("has a character that can't be in an HTTP header")}
		}
		c.token = token
		return nil
	}
}

// WithPrefix sets the folder in Consul's KV store that holds the job while the run
// lasts. The default is "_rexec". The tokens of the run and of the agents need
// key:write on it.
func WithPrefix(prefix string) Option {
	return func(c *config) error {
		if err := checkPrefix(prefix); err != nil {
			return badValue("WithPrefix", prefix, err)
		}
		c.prefix = prefix
		return nil
	}
}

// WithLogger sets the logger of the run. The default logs nothing. Each step is
// logged at debug level, and anything unusual at warning level. The attribute "run"
// is the same in all lines of a run. Neither the token nor the command is logged.
//
// If the handler blocks for half a second, the run goes on without it. Then 1,000
// lines wait, also beyond the run's end. Further lines are dropped and counted.
func WithLogger(logger *slog.Logger) Option {
	return func(c *config) error {
		if logger == nil {
			return badValue("WithLogger", nil, errors.New("no logger"))
		}
		c.logger = consul.Unblocked(logger)
		return nil
	}
}
