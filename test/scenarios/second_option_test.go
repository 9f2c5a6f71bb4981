package scenarios

import (
	"context"
	"encoding/json"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/runner"
	"github.com/consulexec/consulexec/internal/testsupport/catalogfault"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// Each test here repeats one rule with each of many other options, so that a shortcut for one of them shows.

// secondOptions leave a run on the nodes n01 and n02 free to start both at once.
var secondOptions = map[string]options{
	"nothing":             nil,
	"WithNodes":           {consulexec.WithNodes("n01", "n02")},
	"WithoutNodes":        {consulexec.WithoutNodes("server")},
	"WithService":         {consulexec.WithService("web")},
	"WithServiceIDRegexp": {consulexec.WithServiceIDRegexp("web")},
	"WithFilter":          {consulexec.WithFilter("Node != x")},
	"WithoutServers":      {consulexec.WithoutServers()},
	"WithoutDown":         {consulexec.WithoutDown()},
	"WithoutDiscovery":    {consulexec.WithoutDiscovery(), consulexec.WithNodes("n01", "n02")},
	"WithMinNodes":        {consulexec.WithMinNodes(1)},
	"WithMaxNodes":        {consulexec.WithMaxNodes(2)},
	"WithConcurrency":     {consulexec.WithConcurrency(2)},
	"WithBatches":         {consulexec.WithBatches("2")},
	"WithMinHealthyTime": {
		consulexec.WithBatches("2"), consulexec.WithMinHealthyTime(time.Second), withoutFloor,
	},
	"WithGate":           {approvingGate},
	"WithID":             {withID},
	"WithoutReplay":      {withID, consulexec.WithoutReplay()},
	"WithDatacenter":     {consulexec.WithDatacenter("dc1")},
	"WithRecovery":       {withRecovery},
	"WithKillOnCancel":   {killOnCancel},
	"WithCommandTimeout": {consulexec.WithCommandTimeout(time.Minute)},
	"WithAckTimeout":     {consulexec.WithAckTimeout(time.Minute)},
	"WithLiveOutput":     {consulexec.WithLiveOutput()},
	"WithMaxOutput":      {consulexec.WithMaxOutput(1 << 20)},
	"WithoutOutput":      {consulexec.WithoutOutput()},
	"WithStderr":         {consulexec.WithStderr()},
}

// A pairTest is a run on the nodes n01 and n02, which have the service web.
type pairTest struct {
	command exectest.Handler // the default succeeds
	n01     []exectest.NodeOption
	options options  // they override a second option
	except  []string // the keys of secondOptions to which the rule does not apply
}

// run calls test for each of secondOptions that can be combined with the test's own, on a new cluster.
func (p pairTest) run(t *testing.T, test func(*testing.T, *cluster, options)) {
	t.Helper()
	web := exectest.WithService("web")
	if p.command == nil {
		p.command = succeeds
	}
	nodes := []nodeSpec{
		node("server", succeeds, exectest.ConsulServer()),
		node("n01", p.command, append(p.n01, web)...),
		// The last ack closes the dispatch, so it has to come after n01 has tried.
		node("n02", p.command, web, exectest.AckAfter(100*time.Millisecond)),
	}

	for name, second := range secondOptions {
		opts := slices.Concat(second, p.options, options{onFleet})
		_, err := consulexec.New("x", opts...)
		cannotBeCombined := err != nil && second != nil
		if cannotBeCombined || slices.Contains(p.except, name) {
			continue
		}

		t.Run(name, func(t *testing.T) {
			withCluster(t, nodes, func(t *testing.T, c *cluster) { test(t, c, opts) })
		})
	}
}

func TestNoSecondOptionStartsANodeThatIsNotSelected(t *testing.T) {
	t.Parallel()
	tag := consulexec.WithTagRegexp("new")
	selections := map[string]options{
		"WithNodes":      {consulexec.WithNodes("n02")},
		"WithoutNodes":   {consulexec.WithoutNodes("n01")},
		"WithFilter":     {consulexec.WithFilter("Node == n02")},
		"WithoutServers": {consulexec.WithoutServers()},
		"tag of a name":  {tag, consulexec.WithService("web")},
		"tag of an ID":   {tag, consulexec.WithServiceIDRegexp("web")},
	}
	for name, selection := range selections {
		t.Run(name, func(t *testing.T) {
			test := pairTest{options: selection, n01: []exectest.NodeOption{exectest.ConsulServer()}}
			test.run(t, func(_ *testing.T, c *cluster, opts options) {
				c.SetServices("n02", exectest.WithService("web", "new"))

				c.run(opts...)

				c.checkStartedOn("n02")
			})
		})
	}
}

func TestNoSecondOptionStartsANodeThatWasDown(t *testing.T) {
	t.Parallel()
	test := pairTest{
		n01: []exectest.NodeOption{down},
		// With these, the run does not know of a node that is down.
		except: []string{"WithoutDiscovery", "WithoutDown"},
	}
	test.run(t, func(_ *testing.T, c *cluster, opts options) {
		c.fail(eventFires, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			c.StartAgent("n01")
			next.ServeHTTP(w, r)
		})

		c.run(opts...)

		c.checkStartedOn("n02")
	})
}

func TestSecondOfferStartsNoNodeThatWasDown(t *testing.T) {
	t.Parallel()
	slow := exectest.AckAfter(100 * time.Millisecond)
	nodes := []nodeSpec{node("a", succeeds, slow), node("b", succeeds, down)}
	for _, loseEvent := range []exectest.Action{lostInGossip, noLeader} {
		withCluster(t, nodes, func(t *testing.T, c *cluster) {
			c.failTimes(1, eventFires, loseEvent)

			result, _ := c.run(consulexec.OnSubmit(func() { c.StartAgent("b") }))

			checkStates(t, result, "a: exit 0, b: down")
			c.checkTimesRun(0, "b")
		})
	}
}

func TestRunInAnotherDatacenterStartsNoServerAndNoNodeThatWasDown(t *testing.T) {
	t.Parallel()
	dc2 := exectest.Datacenter("dc2",
		testutil.Node("far-server", succeeds, exectest.ConsulServer()),
		testutil.Node("far-1", succeeds, down),
		testutil.Node("far-2", succeeds, exectest.AckAfter(100*time.Millisecond)))

	withCluster(t, fleet(), func(t *testing.T, c *cluster) {
		c.fail(eventFires, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			c.StartAgent("far-1")
			next.ServeHTTP(w, r)
		})

		result, _ := c.runUnchecked(consulexec.WithDatacenter("dc2"), consulexec.WithoutServers())

		checkStates(t, result, "far-1: down, far-2: exit 0")
		for _, name := range []string{"far-server", "far-1"} {
			checkFlag(t, "whether "+name+" has run the command", c.Executions(name) > 0, false)
		}
	}, dc2)
}

func TestNoSecondOptionLetsARunOverlookHiddenNodes(t *testing.T) {
	t.Parallel()
	byName := consulexec.WithNodes("n01", "n02")
	tests := map[string]pairTest{
		"without names":            {except: []string{"WithNodes", "WithoutDiscovery"}},
		"names, a wait for health": {options: checked(byName)},
		"names, WithoutDown":       {options: options{byName, withoutDown}},
		"names, WithoutServers":    {options: options{byName, consulexec.WithoutServers()}},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			test.run(t, func(t *testing.T, c *cluster, opts options) {
				c.fail(healthReads, exectest.FilteredByACLs)

				_, err := c.run(opts...)

				checkErrorIs(t, err, consulexec.ErrPermissionDenied)
				c.checkStartedOn("")
			})
		})
	}
}

func TestNoSecondOptionLiftsMinNodes(t *testing.T) {
	t.Parallel()
	test := pairTest{
		n01:     []exectest.NodeOption{down},
		options: options{consulexec.WithMinNodes(2)},
		except:  []string{"WithoutDiscovery"},
	}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		_, err := c.run(opts...)

		checkErrorIs(t, err, consulexec.ErrNoTargets)
		c.checkStartedOn("")
	})
}

func TestMinNodesCountsTheNamesOfARunWithoutDiscovery(t *testing.T) {
	t.Parallel()
	withCluster(t, fleet(succeeds), func(t *testing.T, c *cluster) {
		byName := consulexec.WithNodes("n01")

		_, err := c.run(byName, consulexec.WithoutDiscovery(), consulexec.WithMinNodes(2))

		checkErrorIs(t, err, consulexec.ErrNoTargets)
		c.checkStartedOn("")
	})
}

func TestMinNodesDoesNotCountANodeThatMayHaveNoAgent(t *testing.T) {
	t.Parallel()
	withCluster(t, webFleet(2), func(t *testing.T, c *cluster) {
		c.Fault(catalogfault.NoAgentCheck("n01"))
		c.fail(exectest.Path("GET", "/v1/agent/members"), deny)

		_, err := c.run(consulexec.WithService("web"), consulexec.WithMinNodes(2))

		checkErrorIs(t, err, consulexec.ErrNoTargets)
		c.checkStartedOn("")
	})
}

func TestNoSecondOptionCountsSlowWritesAsSilence(t *testing.T) {
	t.Parallel()
	test := pairTest{n01: []exectest.NodeOption{exectest.AckAfter(20 * time.Second)}}
	test.run(t, func(_ *testing.T, c *cluster, opts options) {
		c.Fault(exectest.Fault{Match: transactions, Delay: 1200 * time.Millisecond})

		c.run(opts...)

		c.checkStartedOn("n01 n02")
	})
}

func TestNoSecondOptionExcusesAMistypedExclusion(t *testing.T) {
	t.Parallel()
	test := pairTest{options: options{consulexec.WithoutNodes("n1")}}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		_, err := c.run(opts...)

		checkErrorText(t, err, "no node is known by this name")
		c.checkStartedOn("")
	})
}

func TestNoSecondOptionLetsANodeTakeTheSlotOfALostOne(t *testing.T) {
	t.Parallel()
	test := pairTest{command: outlivesAgent(time.Hour), options: options{oneAtATime}}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		_, err := c.run(opts...)

		checkErrorIs(t, err, consulexec.ErrHalted)
		c.checkStartedOn("n01")
	})
}

func TestNoSecondOptionStartsANodeWhileAnEarlierOneMayReachTheLimit(t *testing.T) {
	t.Parallel()
	test := pairTest{
		command: failsAfter(10 * time.Second),
		options: options{withID, consulexec.WithMaxFailures(1), consulexec.WithoutReplay()},
	}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		c.crashOnMatching("n01")

		_, err := c.run(opts...)

		checkErrorIs(t, err, consulexec.ErrHalted)
		c.checkStartedOn("n01")
	})
}

func TestNoSecondOptionLetsMaxNodesPickANodeInMaintenance(t *testing.T) {
	t.Parallel()
	test := pairTest{options: options{consulexec.WithMaxNodes(1)}, except: []string{"WithoutDiscovery"}}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		nodeDrains(c, "n01")

		_, err := c.run(opts...)

		checkNoError(t, err)
		c.checkStartedOn("n02")
	})
}

func TestNoSecondOptionLiftsTheLimitsOnConcurrencyAndFailures(t *testing.T) {
	t.Parallel()
	test := pairTest{
		command: failsAfter(time.Second),
		options: options{oneAtATime, consulexec.WithMaxFailures(1)},
	}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		_, err := c.run(opts...)

		checkErrorIs(t, err, consulexec.ErrHalted)
		c.checkStartedOn("n01")
	})
}

func TestNoSecondOptionLetsALateCopyOfAnEventStartANodeAgain(t *testing.T) {
	t.Parallel()
	pairTest{command: sleeps(3 * time.Second)}.run(t, func(_ *testing.T, c *cluster, opts options) {
		c.failTimes(1, eventFires, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			time.AfterFunc(time.Second, func() { c.RebootWithoutState("n01") }) // so no runner knows the job
			time.AfterFunc(2*time.Second, testutil.Postpone(r, next))
			next.ServeHTTP(w, r)
		})

		c.runWithTimeout(4*time.Second, opts...)

		c.checkStartedOn("n01 n02")
	})
}

func TestNoSecondOptionLeavesAJobToALateEventIfItsDeletionFails(t *testing.T) {
	t.Parallel()
	pairTest{command: sleeps(10 * time.Second)}.run(t, func(_ *testing.T, c *cluster, opts options) {
		c.failFor(time.Second, transactions, failToDeleteJobs)
		c.failTimes(1, eventFires, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			time.AfterFunc(7*time.Second, func() { c.RebootWithoutState("n01") }) // its runner forgets
			time.AfterFunc(8*time.Second, testutil.Postpone(r, next))
			next.ServeHTTP(w, r)
		})

		c.runWithTimeout(11*time.Second, opts...)

		c.checkStartedOn("n01 n02")
	})
}

func TestLateCopyOfAnEventStartsNoNodeAgainWhileOthersAwaitTheirTurn(t *testing.T) {
	t.Parallel()
	for name, limit := range map[string]consulexec.Option{"slots": oneAtATime, "batches": batchesOfOne} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, fleet(sleeps(time.Minute), succeeds), func(_ *testing.T, c *cluster) {
				c.failTimes(1, eventFires, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					time.AfterFunc(50*time.Second, testutil.Postpone(r, next))
					next.ServeHTTP(w, r)
				})
				// The job cannot be deleted for longer than other requests are retried.
				c.failFor(45*time.Second, transactions, failToDeleteJobs)

				c.run(onFleet, limit)

				c.checkStartedOn("n01 n02")
			})
		})
	}
}

// The heartbeat of a ends the long poll. So one listing has the acks of b and d, which are for two jobs.
func TestLateCopiesOfEventsStartNoNodeAgainIfTheirAcksArriveTogether(t *testing.T) {
	t.Parallel()
	slow := exectest.AckAfter(4 * time.Second)
	nodes := []nodeSpec{
		node("a", sleeps(time.Minute)),
		node("b", succeeds, slow),
		node("c", succeeds),
		node("d", succeeds, slow),
	}
	withCluster(t, nodes, func(_ *testing.T, c *cluster) {
		time.AfterFunc(time.Second, func() { c.failFor(5*time.Second, kvReads, noLeader) })
		c.failTimes(2, eventFires, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			time.AfterFunc(20*time.Second, testutil.Postpone(r, next))
			next.ServeHTTP(w, r)
		})

		c.run(consulexec.WithConcurrency(3), consulexec.WithAckTimeout(time.Minute))

		c.checkTimesRun(len(nodes), c.names...)
	})
}

// failToDeleteJobs is an exectest.Action for transactions.
func failToDeleteJobs(w http.ResponseWriter, r *http.Request, next http.Handler) {
	body := string(testutil.PeekBody(r))
	if strings.Contains(body, `"delete"`) && strings.Contains(body, `/job"`) {
		noLeader(w, r, next)
		return
	}
	next.ServeHTTP(w, r)
}

// n01 misses the first job, so it needs a second one.
func TestNoSecondOptionDropsASettingFromAnyJob(t *testing.T) {
	t.Parallel()
	want := runner.Spec{
		Command:      "x",
		Args:         []string{"argument"},
		Shell:        "bash",
		Dir:          "/srv",
		Env:          map[string]string{"A": "b"},
		Stdin:        []byte("input"),
		MaxOutput:    100,
		Timeout:      time.Hour,
		Stderr:       true,
		Reason:       "ticket 7",
		LiveOutput:   true,
		RetainOutput: true,
	}
	test := pairTest{
		n01: []exectest.NodeOption{exectest.MissEvents(1)},
		options: options{
			consulexec.WithArgs(want.Args...), consulexec.WithShell(want.Shell), consulexec.WithDir(want.Dir),
			consulexec.WithEnv(want.Env), consulexec.WithStdin(want.Stdin), consulexec.WithStderr(),
			consulexec.WithMaxOutput(want.MaxOutput), consulexec.WithCommandTimeout(want.Timeout),
			consulexec.WithReason(want.Reason), consulexec.WithLiveOutput(), withRecovery,
		},
	}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		c.run(opts...)

		c.checkStartedOn("n01 n02")
		specs := c.writtenSpecs()
		checkFlag(t, "whether there are two jobs", len(specs) == 2, true)
		for _, got := range specs {
			// The run derives these.
			got.Retention = 0
			if strings.Contains(got.Reason, want.Reason) {
				got.Reason = want.Reason
			}
			if !reflect.DeepEqual(got, want) {
				t.Errorf("a job has %+v, want %+v", got, want)
			}
		}
	})
}

// writtenSpecs returns what each job of the runner has asked the nodes to start.
func (c *cluster) writtenSpecs() []runner.Spec {
	var specs []runner.Spec
	for _, request := range c.writtenJobs() {
		if request.Action == runner.ActionStart {
			specs = append(specs, request.Spec)
		}
	}
	return specs
}

// writtenJobs returns all jobs of the runner, including queries and kills.
func (c *cluster) writtenJobs() []runner.Request {
	var requests []runner.Request
	for _, r := range c.Requests() {
		var job runner.Job
		if !strings.HasSuffix(r.Path, "/job") || json.Unmarshal(r.Body, &job) != nil {
			continue
		}
		if request, ok := runner.Decode(job); ok {
			requests = append(requests, request)
		}
	}
	return requests
}

// A new leader claims to destroy a session that it does not know yet. Only a consistent read shows that.
func TestNoSecondOptionLeavesASessionToANewLeader(t *testing.T) {
	t.Parallel()
	sessionReads := exectest.Path("GET", "/v1/session/info/")
	pairTest{}.run(t, func(_ *testing.T, c *cluster, opts options) {
		c.failTimes(1, sessionDestroys, exectest.Respond(http.StatusOK, "true"))
		c.fail(sessionReads, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if !r.URL.Query().Has("consistent") {
				r = r.Clone(r.Context())
				r.URL.Path = "/v1/session/info/ffffffff-ffff-ffff-ffff-ffffffffffff"
			}
			next.ServeHTTP(w, r)
		})

		c.run(opts...)

		c.checkNoLeftovers("after the run")
	})
}

func TestNoSecondOptionHidesLostOutput(t *testing.T) {
	t.Parallel()
	test := pairTest{n01: []exectest.NodeOption{exectest.LoseOutput()}, options: options{withRecovery}}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		result, err := c.run(opts...)

		checkErrorIs(t, result.Nodes[0].Err, consulexec.ErrOutputMissing)
		checkFlag(t, "whether the run has failed", err != nil, true)
	})
}

// checkAllOutputHasArrived is checkAllOutput for a result that need not keep the output.
func (c *cluster) checkAllOutputHasArrived(result *consulexec.Result) {
	c.t.Helper()
	for _, n := range result.Nodes {
		if want := len(c.history[n.Node].snapshot().output); n.OutputBytes != int64(want) {
			c.t.Errorf("got %d bytes from %s, want %d", n.OutputBytes, n.Node, want)
		}
	}
}

// One query asks both nodes for the rest, so n02 sends a chunk again.
func TestNoSecondOptionKeepsRecoveryFromFillingGapsExactly(t *testing.T) {
	t.Parallel()
	test := pairTest{
		command: exectest.Answer(strings.Repeat("x", 5*chunkSize), 0),
		options: options{withRecovery},
	}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		deleteChunks := consulexec.OnSubmit(func() {
			time.Sleep(time.Second) // the agents write all chunks, and the run reads none
			for _, key := range c.Keys("_rexec/") {
				if strings.HasSuffix(key, "/n01/out/00002") || strings.HasSuffix(key, "/n02/out/00003") {
					c.Delete(key)
				}
			}
		})

		result, err := c.run(append(opts, deleteChunks)...)

		checkNoError(t, err)
		c.checkAllOutputHasArrived(result)
	})
}

func TestNoSecondOptionLetsACopyOfAnEventCutTheOutputOfTheRunner(t *testing.T) {
	t.Parallel()
	test := pairTest{
		command: prints("1", "2"),
		n01:     []exectest.NodeOption{exectest.RepeatEvents(1), exectest.AckAfter(10 * time.Millisecond)},
		options: options{consulexec.WithDir("/srv")},
	}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		result, err := c.run(opts...)

		checkNoError(t, err)
		c.checkAllOutputHasArrived(result)
	})
}

func TestNoSecondOptionHidesTheSurvivorsOfATimeout(t *testing.T) {
	t.Parallel()
	test := pairTest{
		command: chatters,
		n01:     []exectest.NodeOption{exectest.Unkillable()},
		options: options{consulexec.WithCommandTimeout(time.Second)},
	}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		result, _ := c.run(opts...)

		checkErrorIs(t, result.Nodes[0].Err, consulexec.ErrSurvivors)
	})
}

func TestNoSecondOptionShortensRecovery(t *testing.T) {
	t.Parallel()
	test := pairTest{
		command: prints("1", "2", "3"),
		options: options{withLongRecovery, consulexec.WithHeartbeat(10 * time.Second)},
	}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		time.AfterFunc(time.Second, func() {
			c.destroySessions()
			c.killFor(150*time.Second, "n01")
		})

		result, _ := c.run(opts...)

		checkStates(t, result, "n01: exit 0, n02: exit 0")
		c.checkAllOutputHasArrived(result)
	})
}

func TestNoSecondOptionPreventsRecoveryOfANodeThatHasLostTheService(t *testing.T) {
	t.Parallel()
	test := pairTest{command: sleepsUnreported(time.Second), options: options{withRecovery}}
	test.run(t, func(t *testing.T, c *cluster, opts options) {
		c.atStartOn("n01", func() { webDeregisters(c, "n01") })
		opts = append(opts, consulexec.OnExit(func(node string, _ int) {
			if node == "n01" {
				c.SetServices(node, hasWeb) // for a wait for health
			}
		}))

		result, _ := c.run(opts...)

		checkStates(t, result, "n01: exit 0, n02: exit 0")
	})
}

func TestNoSecondOptionPreventsRecoveryBeforeAnyAckIsRead(t *testing.T) {
	t.Parallel()
	pairTest{options: options{withRecovery}}.run(t, func(t *testing.T, c *cluster, opts options) {
		loseSession := consulexec.OnSubmit(func() {
			time.Sleep(time.Second)
			c.destroySessions()
		})

		result, _ := c.run(append(opts, loseSession)...)

		checkStates(t, result, "n01: exit 0, n02: exit 0")
		c.checkAllOutputHasArrived(result)
	})
}

func TestNoSecondOptionWeakensAKill(t *testing.T) {
	t.Parallel()
	test := pairTest{command: runsForever, options: options{killOnCancel}}

	t.Run("a callback blocks", func(t *testing.T) {
		test.run(t, func(t *testing.T, c *cluster, opts options) {
			block := consulexec.OnSubmit(func() {
				time.Sleep(20 * time.Second)
				checkFlag(t, "whether the command is running", c.isRunning("n01"), false)
			})

			result, _ := c.runWithTimeout(time.Second, append(opts, block)...)

			checkStates(t, result, "n01: killed, n02: killed")
		})
	})

	t.Run("a callback blocks, and the session is lost", func(t *testing.T) {
		test.run(t, func(t *testing.T, c *cluster, opts options) {
			time.AfterFunc(2*time.Second, c.destroySessions)
			block := consulexec.OnSubmit(func() {
				time.Sleep(20 * time.Second)
				checkFlag(t, "whether the command is running", c.isRunning("n01"), false)
			})

			c.runWithTimeout(time.Second, append(opts, block)...)

			c.checkStartedOn("n01 n02")
		})
	})

	t.Run("a callback panics, and the session is lost", func(t *testing.T) {
		test.run(t, func(t *testing.T, c *cluster, opts options) {
			defer func() {
				checkFlag(t, "whether the run has panicked", recover() != nil, true)
				checkFlag(t, "whether the command is running", c.isRunning("n01"), false)
				c.checkNoLeftovers("after the panic")
			}()

			c.runUnchecked(append(opts, consulexec.OnAck(func(string) {
				time.Sleep(time.Second)
				c.destroySessions()
				panic("on purpose")
			}))...)
		})
	})

	t.Run("agents hold output back", func(t *testing.T) {
		printsAndChatters := func(ctx context.Context, j *exectest.Job) int {
			prints("begun\n")(ctx, j)
			return chatters(ctx, j)
		}
		test := pairTest{command: printsAndChatters, options: options{killOnCancel}}
		test.run(t, func(t *testing.T, c *cluster, opts options) {
			result, _ := c.runWithTimeout(2*time.Second, opts...)

			checkStates(t, result, "n01: killed, n02: killed")
			c.checkAllOutputHasArrived(result)
		})
	})

	t.Run("an agent is dead", func(t *testing.T) {
		test.run(t, func(t *testing.T, c *cluster, opts options) {
			time.AfterFunc(time.Second, func() { c.KillAgent("n01") })

			result, _ := c.runWithTimeout(2*time.Second, opts...)

			checkStates(t, result, "n01: running, n02: killed")
			checkTookAtMost(t, result, 35*time.Second)
		})
	})

	// Without their acks, both nodes are lost until the kill reaches them.
	t.Run("the session is lost before any ack is read", func(t *testing.T) {
		test := pairTest{command: chatters, options: options{killOnCancel, withRecovery}}
		test.run(t, func(t *testing.T, c *cluster, opts options) {
			loseSession := consulexec.OnSubmit(func() {
				time.Sleep(2 * time.Second)
				c.destroySessions()
			})

			result, _ := c.runWithTimeout(time.Second, append(opts, loseSession)...)

			checkStates(t, result, "n01: killed, n02: killed")
			c.checkAllOutputHasArrived(result)
		})
	})
}
