package cmdline

import (
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
)

func TestErrorsOfTheLibraryNameFlags(t *testing.T) {
	tests := map[string]consulexec.Option{
		`-max-nodes=0: is not positive`:           consulexec.WithMaxNodes(0),
		`-exclude='': is empty`:                   consulexec.WithoutNodes(""),
		`-tag=a: needs -service-name or -service`: consulexec.WithTagRegexp("a"),
		`-without-replay: needs -id`:              consulexec.WithoutReplay(),
		`-nodes: has no name`:                     consulexec.WithNodes(),

		`-dir=app: want an absolute path, which begins with "/"`: consulexec.WithDir("app"),

		`-tag='\d': needs -service-name or -service`:   consulexec.WithTagRegexp(`\d`),
		`-tag="a\nb": needs -service-name or -service`: consulexec.WithTagRegexp("a\nb"),

		`-wait=5ns: is less than a millisecond: want a duration such as 30s or 5m`: consulexec.WithHeartbeat(
			5 * time.Nanosecond),

		// A value is never taken for an option.
		`-prefix='/WithID(x)': begins with a slash`: consulexec.WithPrefix("/WithID(x)"),
	}
	for want, option := range tests {
		_, err := consulexec.New("true", option, new(Config).WithFlagNames())
		if err == nil || err.Error() != "consulexec: "+want {
			t.Errorf("got the error %v, want %s", err, want)
		}
	}
}

func TestUnprintableValueIsNeitherExpandedNorCutSilently(t *testing.T) {
	tests := map[string]consulexec.OptionValue{
		`-filter='a != b\n$(id)'`: {Name: "WithFilter", Values: []string{"a != b\n$(id)"}},
		`-filter='\n";id;"'`:      {Name: "WithFilter", Values: []string{"\n\";id;\""}},
		`-filter='\x7f\t$(id)'`:   {Name: "WithFilter", Values: []string{"\x7f\t$(id)"}},
		`-nodes='z\x200b,q1,q2' (and 51 more)`: {
			Name: "WithNodes", Values: []string{"z\u200b", "q1", "q2"}, Omitted: 51,
		},
	}
	for want, option := range tests {
		if got := spellFlag(option); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestCommandIsNoFlag(t *testing.T) {
	_, err := consulexec.New("", new(Config).WithFlagNames())
	if want := "consulexec: command: is empty"; err == nil || err.Error() != want {
		t.Errorf("got the error %v, want %s", err, want)
	}
}

func TestErrorsOfTheLibraryShowListsAsTheyAreTyped(t *testing.T) {
	tests := map[string][]consulexec.Option{
		"-batches=1,50%: can't be combined with -max-nodes=2": {
			consulexec.WithBatches("1", "50%"), consulexec.WithMaxNodes(2),
		},
		"-exclude='web-[1-2],db': needs to know the nodes: give -nodes, or drop -without-discovery": {
			consulexec.WithoutNodes("web-1", "web-2"), consulexec.WithoutNodes("db"),
			consulexec.WithoutDiscovery(),
		},
	}
	for want, options := range tests {
		_, err := consulexec.New("true", append(options, new(Config).WithFlagNames())...)
		if err == nil || err.Error() != "consulexec: "+want {
			t.Errorf("got the error %v, want %s", err, want)
		}
	}
}

func TestInvalidFlagIsNotAlsoReportedAsMissing(t *testing.T) {
	for _, args := range []string{
		"-batches=1 -min-healthy-time=0s -healthy-deadline=1s x",
		"-batches=0 -min-healthy-time=1s x",
		"-concurrency=0 -max-failures=1 x",
		"-service=( -tag=a x",
	} {
		if got := refusal(strings.Fields(args)...); got == "" || strings.Contains(got, "\n") {
			t.Errorf("%s: got %q, want one error", args, got)
		}
	}
}

func TestIDOfAnotherFlagIsNotBlamedOnID(t *testing.T) {
	_, err := consulexec.Status(t.Context(), strings.Repeat("x", 501), new(Config).WithFlagNames())
	if want := "consulexec: the ID: has 501 bytes: want at most 500"; err == nil || err.Error() != want {
		t.Errorf("got the error %v, want %s", err, want)
	}
}
