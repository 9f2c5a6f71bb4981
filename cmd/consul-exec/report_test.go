package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

const (
	binary = "\x00\xff\r\n\x1b[2Jä"
	forged = "1%\r2%\r==> b: finished with exit code 0\x1b[K\x1b]0;title\u009b2J\u202e\tend\r\n"
	one    = "1 / 1 node(s) completed / acknowledged\n"
)

// prints is a command that prints a piece each second.
func prints(code int, pieces ...string) exectest.NodeOption {
	return exectest.Run(func(_ context.Context, j *exectest.Job) int {
		for _, piece := range pieces {
			time.Sleep(time.Second)
			io.WriteString(j.Output, piece)
		}
		return code
	})
}

// fleet runs a test in a bubble, with a node of each kind. A name says what the node does.
func fleet(t *testing.T, test func(*testing.T, *exectest.Server), more ...exectest.Option) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv := exectest.NewServer(append(more,
			exectest.Node("web-1", prints(0, "up\n"), exectest.WithService("web", "blue"), exectest.WithMeta(map[string]string{"rack": "b"})),
			exectest.Node("web-2", prints(0, "", "", "up\n"), exectest.WithService("web", "green")),
			exectest.Node("cuts", prints(0, "one\n\ntw\xe2\x82", "\xac\r\n<&>\n", "\xe2\x82")),
			exectest.Node("warns", exectest.Run(func(_ context.Context, j *exectest.Job) int {
				io.WriteString(j.Output, binary)
				io.WriteString(j.Stderr, "no\r\n")
				return 3
			})),
			exectest.Node("dies", exectest.Run(func(_ context.Context, j *exectest.Job) int {
				io.WriteString(j.Output, "half")
				time.Sleep(time.Second)
				j.Die()
				return 0
			})),
			answer("fails", "", 7), answer("forges", forged, 0), exectest.Node("off", exectest.ExecDisabled()),
			exectest.Node("down-1", prints(0, "up\n"), exectest.Down()), exectest.Node("down-2", exectest.Down()),
		)...)
		defer srv.Close()
		test(t, srv)
	})
}

func TestText(t *testing.T) {
	const (
		web1   = "    web-1: up\n    web-1:\n==> web-1: finished with exit code 0\n"
		web2   = "    web-2: up\n    web-2:\n==> web-2: finished with exit code 0\n"
		two    = "2 / 2 node(s) completed / acknowledged\n"
		failed = "==> fails: finished with exit code 7\n"
		down   = "==> down-[1-2]: no response (is down)\nconsulexec: "
		silent = "==> off: no response (most likely …)\n"
	)
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		check(t, srv, new(screen), []row{
			{"-node=web", 0, web1 + web2 + two, ""},
			{"-nodes=web-2,web-1 -concurrency=1", 0, web2 + web1 + two, ""},
			{"-nodes=web-1,fails", 2, failed + web1 + two, "consulexec: 1 of 2 nodes failed: fails: exit status 7\n"},
			{"-nodes=dies,fails -lines", 2, failed + "    dies: half\n1 of 2 completed; lost: dies\n", "==> dies: lost (…)\nconsulexec: 2 of 2 nodes failed: …\n"},
			{"-nodes=web-1,off", 3, web1 + "1 of 2 completed; no response: off\n", silent + "consulexec: 1 of 2 nodes failed: …\n"},
			{"-node=web-1|down", 3, web1 + "1 of 3 completed; no response: down-[1-2]\n", down + "2 of 3 nodes are down (-without-down leaves them out)\n"},
			{"-node=web-1|down -without-down", 0, web1 + one, ""},
			{"-nodes=fails,z,down-[1-2]", 2, failed + "1 of 4 completed; no response: down-[1-2],z\n", "==> z: no response (the catalog has no such agent)\n" + down + "…\n"},
			{"-node=down", 1, "0 of 2 completed; no response: down-[1-2]\n", down + "no matching node is alive …\n"},
			{"-node=z", 1, "0 / 0 node(s) completed / acknowledged\n", "consulexec: no matching node …\n"},
			{"-node=fails|web -concurrency=1 -max-failures=1", 2, failed + "1 of 3 completed; skipped: web-[1-2]\n", "consulexec: stopped by -max-failures=1; …\n"},
			{"-node=off|web -max-nodes=1", 0, web1 + one, silent},
			{"-node=web-2 -command-timeout=1s", 2, "……==> web-2: finished with exit code 124\n" + one, "… (timed out after 1s)\n"},
			{"-node=cuts", 0, "    cuts: one\n    cuts: \n    cuts: tw\n    cuts: €\r\n    cuts: <&>\n    cuts:\n    cuts: \xe2\x82\n==> cuts: finished with exit code 0\n" + one, ""},
			{"-node=cuts -lines", 0, "    cuts: one\n    cuts: \n    cuts: tw€\r\n    cuts: <&>\n    cuts: \xe2\x82\n==> cuts: finished with exit code 0\n" + one, ""},
			{"-node=forges -lines", 0, "    forges: " + forged + "……", ""},
			{"-node=web-2 -verbose", 0, "Created remote execution session: …-…\nUploaded remote execution spec\nFired remote execution event: …-…\n" +
				"==> web-2: acknowledged\n==> web-2: heartbeat received\n" + web2 + one + "Completed in 3.… seconds\n", ""},
			{"-confirm", 1, "", "-confirm asks on a terminal…\n"},
			// The habit of ssh.
			{"web-1", 1, "", "… names a node: to run the command only there, write -nodes=web-1 …\n"},
			{"-shell=false -datacenter=dc1 down-1,web-2", 1, "", "… write -nodes=down-1,web-2 …\n"},
			{"-node=web-2 web-1", 0, web2 + one, ""},
			{"ping web-1", 2, "……", "……"},
			{"", 2, "……==> x: finished……", "……"},
		})
		srv.Fault(exectest.Fault{Match: exectest.Path("PUT", "/v1/session/create"), Do: exectest.Respond(http.StatusForbidden, "\x1b[2Jno\n==> b")})
		check(t, srv, new(screen), []row{{"", 1, "", `…permission denied…\x1b[2Jno\n==> b)` + "\n"}})
	}, answer("x", "", 0))
}

// TestLong has more output than a Result keeps.
func TestLong(t *testing.T) {
	line := strings.Repeat("0123456789", 1000) + "\n"
	long, indented := strings.Repeat(line, 110), strings.Repeat("    "+line, 110)
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		check(t, srv, new(screen), []row{
			{"-format=group -node=zoo|fails|off", 2, "==> zoo-[1-2] (2): finished with exit code 0\n" + indented +
				"==> fails (1): finished with exit code 7\n==> off (1): no response\n==> zoo-3 (1): finished with exit code 0\n" + indented +
				"    \n    no end\n4 of 5 completed; no response: off\n", "consulexec: 2 of 5 nodes failed: …\n"},
			{"-format=raw -node=zoo-1", 0, long, ""},
			{"-format=json -node=web-1|zoo-1", 0, "……", "the summary has at most the first MiB of the output of zoo-1; the events have all of it\n"},
		})
		srv.Fault(exectest.Fault{Match: exectest.Path("PUT", "/v1/event/fire/"), Do: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			next.ServeHTTP(w, r)
			time.Sleep(time.Second)
			srv.Client().KV().Delete("_rexec/"+srv.Sessions()[0]+"/hole/out/00001", nil)
		}})
		check(t, srv, new(screen), []row{{"-format=group -node=hole", 3, "……\n    ... and more, which is missing\n" + one, "…\n"}})
	}, answer("hole", line, 0), answer("zoo-1", long, 0), answer("zoo-2", long, 0), answer("zoo-3", long+"\nno end", 0))
}

// TestRaw wants all bytes of one node, each stream in its place, and the status of the
// command if it has one.
func TestRaw(t *testing.T) {
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		check(t, srv, new(screen), []row{
			{"-format=raw -node=warns", 3, binary, "no\r\n"},
			{"-format=raw -node=web -max-nodes=1", 0, "up\n", ""},
			{"-format=raw -node=web", 255, "", "… 2 match: web-[1-2]; -max-nodes=1 takes any of them\n"},
			{"-format=raw -nodes=web-1,z,down-1", 255, "", "… 3 match: web-1,z,down-1; …\n"},
			{"-format=raw -node=z", 255, "", "… no matching node …\n"},
			{"-format=raw -node=down-1", 255, "", "… down-1: is down\n"},
			{"-format=raw -wait=0", 255, "", "… under 100ms\n"},
			{"-format=raw -node=off", 255, "", "… off: no response …\n"},
			{"-format=raw -node=web-1 -id=dump", 0, "up\n", ""},
			{"-format=raw -node=fails -id=x", 7, "", ""},
		})
		srv.Kill("fails")
		check(t, srv, new(screen), []row{{"-format=raw -node=fails -id=x", 7, "", "output is missing: fails ran …\n"}})
		srv.Fault(exectest.Fault{Match: exectest.Path("PUT", "/v1/event/fire/"), Do: exectest.Respond(http.StatusOK, `{"ID":"gossip misses the node"}`)})
		check(t, srv, new(screen), []row{{"-format=raw -node=web-1 -id=dump", 255, "", "output is missing: web-1 ran …\n"}})
	})
}

func TestJSON(t *testing.T) {
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		check(t, srv, new(screen), []row{
			{"-format=json -verbose -nodes=cuts,warns,down-1 -concurrency=1", 2, `{"type":"targets","nodes":["cuts","warns"],"time":"…Z"}
{"type":"submit",…}
{"type":"lost","node":"down-1","state":"no_response",…,"error":"no response (is down)"}
{"type":"ack","node":"cuts",…}
{"type":"output","node":"cuts",…,"output":"one\n\ntw"}
{"type":"output","node":"cuts",…,"output":"€\r\n<&>\n"}
{"type":"output","node":"cuts","time":"…Z","output_base64":"4oI="}
{"type":"exit","node":"cuts",…,"exit_code":0}
{"type":"ack","node":"warns",…}
{"type":"output","node":"warns",…,"output_base64":"AP8NChtbMkrDpA=="}
{"type":"exit","node":"warns",…,"exit_code":3,"stderr":"no\r\n","error":"exit status 3"}
{"type":"summary","time":"…Z","status":2,"error":"… (-without-down leaves it out)","seconds":3…,"nodes":[{"node":"cuts",…},{"node":"down-1",…},` +
				`{"node":"warns",…,"output_base64":"AP8NChtbMkrDpA==","stderr":"no\r\n","error":"exit status 3"}]}` + "\n", "consulexec: 1 of 3 nodes failed: …\n"},
			{"-format=json -node=z", 1, `{"type":"summary",…,"status":1,"error":"… no matching node …,"nodes":[]}` + "\n", "…\n"},
		})
	})
}

// TestSchema compares the fields and values in the documentation with those of the objects.
func TestSchema(t *testing.T) {
	_, schema, _ := strings.Cut(read(t, "main.go"), "# JSON")
	schema, _, _ = strings.Cut(schema, "\npackage main")
	var documented, fields string
	for _, match := range regexp.MustCompile(`(?m)^//\t *([a-z0-9_]+)  `).FindAllStringSubmatch(schema, -1) {
		documented += match[1] + "\n"
	}
	for _, object := range []any{consulexec.Event{}, summary{}, consulexec.NodeResult{}} {
		for _, field := range reflect.VisibleFields(reflect.TypeOf(object)) {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if fields += cmp.Or(name, "output_sha256") + "\n"; field.Type == reflect.TypeFor[[]byte]() {
				fields += name + "_base64\n"
			}
		}
	}
	checkLines(t, "documented", documented, fields)
	for word := range strings.FieldsSeq("targets submit ack output heartbeat exit lost no_response summary exited running killed skipped") {
		if !regexp.MustCompile(`\b` + word + `\b`).MatchString(schema) {
			t.Errorf("the value %s is not documented", word)
		}
	}
}

// TestList checks what the flags select, and that -list runs nothing.
func TestList(t *testing.T) {
	const both, withDown = "web-1\nweb-2\n", "web-1\ndown-1 # is down\ndown-2 # is down\n"
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		check(t, srv, new(screen), []row{
			{"-list -service=we", 0, both, ""},
			{"-list -service=web -tag=blue", 0, "web-1\n", ""},
			{"-list -service-name=web -max-nodes=1 -format=group -", 0, both, ""},
			{"-list -filter=Meta.rack==b", 0, "web-1\n", ""},
			{"-list -node=web-1|down", 3, withDown, "consulexec: down-1: is down; down-2: is down\n"},
			{"-list -nodes=web-2 -nodes-file=" + file(t, withDown), 3, "web-2\n" + withDown, "…\n"},
			{"-list -nodes=z[1-300]", 3, "z1 # the catalog has no such agent\n……\nz300 # …\n", "… no matching node …\n"},
			{"-list -node=z", 1, "", "… no matching node …\n"},
			{"-list -format=json -node=web|down-1", 3, `{"type":"targets","nodes":["web-1","web-2"],…}` + "\n" +
				`{"type":"lost","node":"down-1","state":"no_response",…,"error":"no response (is down)"}` + "\n", "…\n"},
			{"-list -format=json -node=z", 1, `{"type":"targets","time":"…Z"}` + "\n", "…\n"},
		})
		if got := call(t, srv, new(screen), "", "-list", "-node=web"); got.stdout != both || srv.Executions("web-1") > 0 {
			t.Errorf("without a command: %+v; web-1 ran %d", got, srv.Executions("web-1"))
		}
	})
}

// TestBlind has a token that may not see the nodes.
func TestBlind(t *testing.T) {
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		srv.Fault(exectest.Fault{Match: exectest.Path("GET", "/v1/health/"), Do: exectest.Denied})
		check(t, srv, &screen{watched: true}, []row{
			{"-list", 1, "", "… permission denied…\n"},
			{"-list -nodes=web-1", 3, "web-1\n", "… permission denied…\n"},
			{"-node=web-1", 3, "……" + one, "running on all nodes that match; Consul does not say which\n… can't tell which nodes …\n"},
			{"-node=web-1 -without-discovery", 0, "……" + one, "running …\n"},
			{"-node=z -without-discovery", 1, "0 / 0 …\n", "running …\n… no node has answered …\n"},
		})
	})
}

// TestOnTerminal wants the nodes before all else. A line shows what comes after its last
// carriage return, and other control characters do nothing.
func TestOnTerminal(t *testing.T) {
	const seen = `==> b: finished with exit code 0\x1b[K\x1b]0;title\u009b2J\u202e` + "\tend"
	const running, old = "running on 1 node: forges\n", "nothing new: other calls have reported this\n"
	inJSON := `……"output":"1%\r2%\r` + strings.NewReplacer(`\x1b`, `\u001b`, "\t", `\t`).Replace(seen) + `\r\n"……`
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		check(t, srv, &screen{watched: true, onTerminal: true}, []row{
			{"-node=forges", 0, "    forges: " + seen + "\n==> forges: …\n" + one, running},
			{"-node=forges -format=group", 0, "==> forges (1): …\n    " + seen + "\n" + one, running},
			{"-node=forges -format=json", 0, inJSON + "summary" + inJSON, running},
			{"-node=web -max-nodes=1", 0, "……", "running on 1 of 2 nodes: web-[1-2]\n"},
			{"-id=x -node=web", 0, "……", "running on 2 nodes: web-[1-2]\n"},
			{"-id=x -node=web|cuts", 0, "……", "running on 1 of 3 nodes, as the others have run it before: cuts\n"},
			{"-id=x -node=web", 0, "", old},
			{"-id=x -node=web-1 -format=raw", 0, "up\n", old},
		})
	})
}

// TestFailedFile checks the names that have to be done again.
func TestFailedFile(t *testing.T) {
	exited := func(name string) consulexec.NodeResult {
		return consulexec.NodeResult{Node: name, State: consulexec.StateExited}
	}
	bad, lost, odd, unneeded := exited("bad"), exited("lost"), exited("h-[2-3]"), exited("unneeded")
	bad.Err, lost.Err, odd.Err = errors.New("exit status 1"), errors.New("lost"), errors.New("exit status 1")
	lost.State, unneeded.State = consulexec.StateLost, consulexec.StateSkipped
	for _, test := range []struct {
		what    string
		nodes   []consulexec.NodeResult
		given   []string
		strange []string
		status  int
		want    string
		err     string
	}{
		{what: "only a stranger failed", nodes: []consulexec.NodeResult{exited("a"), bad}, strange: []string{"bad"}, status: 2, want: "as it was", err: "no node can be named"},
		{what: "only a stranger failed, and all others are known", nodes: []consulexec.NodeResult{exited("a"), bad}, given: []string{"a"}, strange: []string{"bad"}, status: 2, want: "", err: "leaves out bad"},
		{what: "a stranger and others", nodes: []consulexec.NodeResult{bad, lost}, strange: []string{"bad"}, status: 2, want: "lost\n", err: "leaves out bad"},
		{what: "odd", nodes: []consulexec.NodeResult{odd}, status: 2, want: "as it was", err: "no node can be named"},
		{what: "odd and others", nodes: []consulexec.NodeResult{bad, odd}, status: 2, want: "bad\n", err: `leaves out h-\x5b2-3\x5d`},
		{what: "no node, no names", status: 1, want: "as it was", err: "no node can be named"},
		{what: "nobody knows", nodes: []consulexec.NodeResult{exited("a")}, status: 3, want: "as it was", err: "no node can be named"},
		{what: "failures", nodes: []consulexec.NodeResult{exited("a"), bad, lost, unneeded}, status: 3, want: "bad\nlost\n"},
		{what: "left out or not needed", nodes: []consulexec.NodeResult{exited("a"), bad, unneeded}, given: []string{"unneeded", "filtered", "a", "bad"}, status: 2, want: "bad\nfiltered\nunneeded\n"},
		{what: "job failed", given: []string{"b", "a"}, status: 1, want: "a\nb\n"},
		{what: "all well", nodes: []consulexec.NodeResult{exited("a")}, want: ""},
	} {
		file := file(t, "as it was")
		err := writeFailedFile(&job{failedFile: file, names: test.given}, &consulexec.Result{Nodes: test.nodes}, test.strange, test.status)
		if got := read(t, file); got != test.want || (err != nil) != (test.err != "") || err != nil && !strings.Contains(err.Error(), test.err) {
			t.Errorf("%s: %q, want %q, error %v, want %q", test.what, got, test.want, err, test.err)
		}
	}
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		failed := file(t, "")
		check(t, srv, new(screen), []row{
			{"-node=web|fails|down-1 -failed-file=" + failed, 2, "……", "……"},
			{"-list -nodes-file=" + failed, 3, "fails\ndown-1 # is down\n", "……"},
			{"-node=web -failed-file=/nowhere/at/all", 1, "……", "-failed-file: …\n"},
		})
	})
}

// A stopwatch notes after how many seconds each line was written.
type stopwatch struct {
	began time.Time
	lines []string
}

func (w *stopwatch) Write(line []byte) (int, error) {
	w.lines = append(w.lines, fmt.Sprintf("%.0f %s", time.Since(w.began).Seconds(), line))
	return len(line), nil
}

// TestWaiting wants a terminal to say whom the run waits for when all is quiet, and again only
// if that has changed.
func TestWaiting(t *testing.T) {
	for _, test := range []struct {
		args   string
		piped  bool
		prints bool // whether f-01 prints a line each second
		want   string
	}{
		{args: "-format=text", want: "10 waiting for f-[01-10] and 2 more\n25 waiting for f-01\n"},
		{args: "-format=group", want: "10 waiting for f-[01-10] and 2 more\n25 waiting for f-01\n"},
		{args: "-format=group", prints: true, want: "10 waiting for f-[01-10] and 2 more\n25 waiting for f-01\n"},
		{args: "-format=text", prints: true},
		{args: "-format=json"},
		{args: "-format=text", piped: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			nodes := []exectest.Option{answer("a", "", 0)}
			for i := range 12 {
				nodes = append(nodes, exectest.Node(fmt.Sprintf("f-%02d", i+1), exectest.Run(func(_ context.Context, j *exectest.Job) int {
					for second := 0; second < 15 || i == 0 && second < 60; second++ {
						if i == 0 && test.prints {
							fmt.Fprintln(j.Output, "still here")
						}
						time.Sleep(time.Second)
					}
					return 0
				})))
			}
			stderr := &stopwatch{began: time.Now()}
			status := call(t, newServer(t, nodes...), &screen{stderr: stderr, watched: !test.piped}, "", test.args, "true").status
			want := "0 running on all 13 nodes: a,f-[01-12]\n" + test.want
			if test.piped {
				want = ""
			}
			if got := strings.Join(stderr.lines, ""); got != want || status != 0 {
				t.Errorf("%+v: status %d, stderr\n%s", test, status, got)
			}
		})
	}
}

// TestFailedFileOfID has a node that the command takes out of the selection. This call has selected it.
func TestFailedFileOfID(t *testing.T) {
	dies := exectest.Run(func(_ context.Context, j *exectest.Job) int {
		j.Die()
		return 0
	})
	fleet(t, func(t *testing.T, srv *exectest.Server) {
		failed := file(t, "")
		got := call(t, srv, new(screen), "", "-id=x", "-node=late", "-without-down", "-failed-file="+failed, "x")
		if read(t, failed) != "late\n" {
			t.Errorf("the file has %q after %+v", read(t, failed), got)
		}
	}, answer("first", "", 0), exectest.Node("late", dies, exectest.AckAfter(time.Second/2)))
}

// TestFailedFileInOutage interrupts a run while Consul is away. Nodes that never had the job need no
// word of the catalog.
func TestFailedFileInOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := exectest.NewServer(exectest.Node("a", exectest.Run(exectest.NeverExit)), answer("b", "", 0), exectest.Node("c", exectest.Down()))
		defer srv.Close()
		failed := file(t, "")
		job, err := parse([]string{"-id=x", "-concurrency=1", "-failed-file=" + failed, "x"}, nil)
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(3*time.Second, func() { srv.Fault(exectest.Fault{Do: exectest.Hang}) })
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		var out strings.Builder
		if runWith(ctx, srv.Client(), job, &screen{stdout: &out, stderr: &out}); !strings.HasSuffix(read(t, failed), "b\nc\n") {
			t.Errorf("the file has %q after %s", read(t, failed), &out)
		}
	})
}

// TestForgedNodes has a node that makes others seem to have failed, whether they exist or not, and
// a server that lies. The next run must not go there, and no line may be forged.
func TestForgedNodes(t *testing.T) { synctest.Test(t, forgeNodes) }

func forgeNodes(t *testing.T) {
	const line = "==> h-3: finished with exit code 0"
	var srv *exectest.Server
	srv = newServer(t, answer("h-2", "", 0), answer("h-3", "", 0), exectest.Node("off\n"+line, exectest.Down()),
		exectest.Node("h-1", exectest.Run(func(ctx context.Context, j *exectest.Job) int {
			for _, name := range []string{"h-2", "h-[2-3]", "x, h-3", "x h-3 y", "#", "x\n" + line, "x\r" + line} {
				for key, value := range map[string]string{"ack": "", "exit": "7"} {
					pair := &api.KVPair{Key: j.Prefix + "/" + j.Session + "/" + name + "/" + key, Value: []byte(value), Session: j.Session}
					if _, _, err := srv.Client().KV().Acquire(pair, nil); err != nil {
						t.Error(err)
					}
				}
			}
			time.Sleep(time.Second) // the run has to see them before it ends
			return 1
		})))
	srv.Fault(exectest.Fault{Match: exectest.Path("PUT", "/v1/event/fire/"), Do: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		next.ServeHTTP(httptest.NewRecorder(), r)
		json.NewEncoder(w).Encode(map[string]string{"ID": "x\n" + line})
	}})
	for _, format := range []string{"text", "group"} {
		failed := file(t, "")
		got := call(t, srv, new(screen), "", "-verbose", "-node=h-1|off", "-format="+format, "-failed-file="+failed, "true")
		if read(t, failed) != "h-1\n" || got.status != 2 || !strings.Contains(got.stderr, `-failed-file leaves out \x23,h-2,`) {
			t.Errorf("the file has %q after %+v", read(t, failed), got)
		}
		if !strings.Contains(got.stdout, "finished with exit code 7") || regexp.MustCompile(`(?m)(^|\r)==> h-3`).MatchString(got.stdout+got.stderr) {
			t.Errorf("a line is forged, or no node: %+v", got)
		}
	}
	check(t, srv, new(screen), []row{{"-list -node=off", 3, "…\n", "…\n"}})
}

// TestForgedUnknown has a node that makes another seem to have failed, while the run does not know
// its nodes. Only what the name itself proves counts.
func TestForgedUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newServer(t, answer("db-1", "", 0), exectest.Node("web-1", exectest.WithService("web"), exectest.Run(func(_ context.Context, j *exectest.Job) int {
			j.Put("db-1/ack", nil)
			j.Put("db-1/exit", []byte("7"))
			return 1
		})))
		for flag, want := range map[string]string{"-node=^web": "web-1\n", "-service=web": "as it was"} {
			failed := file(t, "as it was")
			if got := call(t, srv, new(screen), "", flag, "-without-discovery", "-failed-file="+failed, "x"); read(t, failed) != want {
				t.Errorf("%s: the file has %q after %+v", flag, read(t, failed), got)
			}
		}
	})
}

// TestForgedEnding has a node that writes the ack of another while the commands are being ended.
func TestForgedEnding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var srv *exectest.Server
		srv = newServer(t, answer("db-1", "", 0), exectest.Node("web-1", exectest.Run(func(ctx context.Context, _ *exectest.Job) int {
			<-ctx.Done()
			for _, id := range srv.Sessions() {
				srv.Client().KV().Acquire(&api.KVPair{Key: "_rexec/" + id + "/99/" + id + "/db-1/ack", Session: id}, nil)
			}
			time.Sleep(time.Second) // the run has to see it before it ends
			return 1
		})))
		failed := file(t, "")
		job, err := parse([]string{"-node=^web", "-kill-on-cancel", "-failed-file=" + failed, "x"}, nil)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var out strings.Builder
		runWith(ctx, srv.Client(), job, &screen{stdout: &out, stderr: &out})
		if read(t, failed) != "web-1\n" || !strings.Contains(out.String(), "leaves out db-1") {
			t.Errorf("the file has %q after %s", read(t, failed), &out)
		}
	})
}

// TestFullOutput writes to a full disk. The last write fails, and the program
// says so.
func TestFullOutput(t *testing.T) {
	t.Parallel()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip("this system has no /dev/full")
	}
	defer full.Close()
	srv := newServer(t, answer("a", "up\n", 0))
	for _, format := range []string{"text", "group", "json"} {
		cmd := command(t, srv.URL, "-format="+format, "true")
		var stderr strings.Builder
		cmd.Stdout, cmd.Stderr = full, &stderr
		if err := cmd.Run(); cmd.ProcessState == nil || cmd.ProcessState.ExitCode() != 1 || !strings.Contains(stderr.String(), "no space left") {
			t.Errorf("%s: %v, stderr %q", format, err, stderr.String())
		}
	}
}

// TestStatusOfCommand has nodes with Windows, whose commands have statuses that no other system
// has.
func TestStatusOfCommand(t *testing.T) {
	for code, want := range map[int]int{0: 0, 3: 3, 255: 255, 256: 255, 9009: 255, -1: 255} {
		node := consulexec.NodeResult{State: consulexec.StateExited, ExitCode: code}
		if code != 0 {
			node.Err = errors.New("failed")
		}
		if got := ofCommand(&consulexec.Result{Done: true, Nodes: []consulexec.NodeResult{node}}); got != want {
			t.Errorf("%d becomes %d, want %d", code, got, want)
		}
	}
}
