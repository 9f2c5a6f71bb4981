package runner

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"
)

// throughJSON returns a job as an agent receives it.
func throughJSON(t *testing.T, job Job) Job {
	t.Helper()
	document, err := json.Marshal(job)
	if err != nil {
		t.Fatal(err)
	}

	var received Job
	if err := json.Unmarshal(document, &received); err != nil {
		t.Fatal(err)
	}
	return received
}

// checkDecodes checks that job decodes to want after its way to an agent.
func checkDecodes(t *testing.T, job Job, want Request) {
	t.Helper()
	got, ok := Decode(throughJSON(t, job))
	if !ok || !reflect.DeepEqual(got, want) {
		t.Errorf("Decode = %+.200v, %v; want %+.200v", got, ok, want)
	}
}

// FuzzRoundTrip checks that Decode returns what was encoded. The command and the word
// are repeated, so that small inputs reach the limits on length.
func FuzzRoundTrip(f *testing.F) {
	words := []string{
		"", `\$`, "'", "''", `\'"`, `'$'`, "''''`\\\"$", "a'\n'\\", `"`, `'''\\`, "\xff",
		"unset A\nexport A='x'\n", "\ncx_command='x'\n",
	}
	for i, word := range words {
		f.Add("echo "+word, word, []byte(word), uint16(0), uint16(0), uint16(i*37))
	}
	f.Add("#!/bin/sh -e\necho \x00\xff", "-x", []byte("in\x00put\n"), uint16(0), uint16(0), uint16(1))
	f.Add("set -- 'a'; echo;", "", []byte{}, uint16(9000), uint16(0), uint16(0))
	f.Add("echo", "it's long", []byte{}, uint16(0), uint16(20000), uint16(0xffff))

	f.Fuzz(func(t *testing.T, command, word string, stdin []byte, commands, words, number uint16) {
		if len(command) > 100 || len(word) > 100 {
			return // repeating them would take gigabytes
		}
		spec := Spec{
			Command:      strings.Repeat(command, 1+int(commands)),
			MaxOutput:    int64(number) - 1,
			Timeout:      time.Duration(number) * time.Second,
			Stderr:       number&1 != 0,
			RetainOutput: number&2 != 0,
			LiveOutput:   number&8 != 0,
			Retention:    time.Duration(number/2) * time.Second,
		}
		if len(stdin) > 0 {
			spec.Stdin = stdin
		}
		if word != "" {
			spec.Args = []string{strings.Repeat(word, 1+int(words)), "", word}
			spec.Env = map[string]string{"A": word, "B": ""}
		}
		if number&4 != 0 {
			spec.OrphanRetention = time.Hour + spec.Retention
		}
		if utf8.ValidString(word) {
			spec.Reason = word
		}
		if utf8.ValidString(word) && !spec.IsScript() {
			spec.Shell = word
		}

		want := Request{RunID: "id", Dispatch: "7", Action: ActionStart, Spec: spec}
		spec.Killable = true
		checkDecodes(t, spec.Job("id", "7"), want)
	})
}

func TestDecodeQueries(t *testing.T) {
	checkDecodes(t, StatusJob("id", "2", true, 99, time.Minute), Request{
		RunID:    "id",
		Dispatch: "2",
		Action:   ActionStatus,
		Spec:     Spec{MaxOutput: NoLimit, RetainOutput: true, Retention: time.Minute},
		From:     99,
	})
	checkDecodes(t, KillJob("id", "3", false, 99, time.Hour), Request{
		RunID:    "id",
		Dispatch: "3",
		Action:   ActionKill,
		Spec:     Spec{MaxOutput: NoLimit, Retention: time.Hour},
	})
}

func TestDecodeRefusesOtherJobs(t *testing.T) {
	script := Spec{Command: "#!/bin/sh\necho", MaxOutput: NoLimit}
	truncated := script.Job("id", "1")
	truncated.Script = truncated.Script[:len(truncated.Script)-1]

	for name, job := range map[string]Job{
		"plain command":     {Command: "uptime"},
		"five arguments":    {Args: []string{"sh", "-c", "echo", "sh", "cx_"}},
		"truncated payload": truncated,
	} {
		if request, ok := Decode(job); ok {
			t.Errorf("%s: decoded as %+v, want a refusal", name, request)
		}
	}
}

func TestDecodePlain(t *testing.T) {
	for name, spec := range map[string]Spec{
		"command":             {Command: "uptime"},
		"its own set":         {Command: "set -- 'a' b; x"},
		"arguments":           {Command: "echo", Args: []string{"", "it's", `"$`}},
		"shell":               {Command: "uptime", Shell: "bash"},
		"shell and arguments": {Command: "echo", Shell: "bash", Args: []string{"", "b"}},
	} {
		spec.MaxOutput = NoLimit
		command, args, ok := DecodePlain(spec.Job("id", "1"))
		if !ok || command != spec.Command || !slices.Equal(args, spec.Args) {
			t.Errorf("%s: got %q, %q, %v; want %q, %q", name, command, args, ok, spec.Command, spec.Args)
		}
	}

	for _, job := range []Job{{Script: []byte("x")}, {Args: []string{"echo", "x"}}} {
		if _, _, ok := DecodePlain(job); ok {
			t.Errorf("%+v is decoded, although another program has made it", job)
		}
	}
}
