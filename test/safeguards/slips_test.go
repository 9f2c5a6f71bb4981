package safeguards

import (
	"errors"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// A safeguard is a flag with two values, where it can have two.
type safeguard struct {
	narrow, wide string
	needs        string // other flags, without which it is invalid
}

// safeguards has them all, by the names of their options.
var safeguards = map[string]safeguard{
	"WithNodes":           {narrow: "nodes=s1", wide: "nodes=s1,s2,p1"},
	"WithService":         {narrow: "service=web", wide: "service=web"},
	"WithFilter":          {narrow: "filter=Node!=p1", wide: "filter=Node!=none"},
	"WithNodeRegexp":      {narrow: "node=s", wide: "node=."},
	"WithServiceIDRegexp": {narrow: "instances=web", wide: "instances=."},
	"WithTagRegexp":       {narrow: "tag=stage", wide: "tag=.", needs: "service=web"},
	"WithRollbackOf":      {narrow: "rollback-of=old", wide: "rollback-of=old"},
	"WithBatches":         {narrow: "batches=1", wide: "batches=100%"},
	"WithConcurrency":     {narrow: "concurrency=1", wide: "concurrency=9"},
	"WithMaxNodes":        {narrow: "max-nodes=1", wide: "max-nodes=9"},
	"WithMaxFailures":     {narrow: "max-failures=1", wide: "max-failures=9", needs: "concurrency=1"},
	"WithMinHealthyTime":  {narrow: "wait=2s", wide: "wait=1s", needs: "batches=1"},
	"WithMinAvailable":    {narrow: "floor=2", wide: "floor=0", needs: "service=web batches=1 wait=2s"},
	"WithCommandTimeout":  {narrow: "timeout=1m", wide: "timeout=9m"},
	"WithDeployGroup":     {narrow: "group=web", wide: "group=web"},
	"WithGate":            {narrow: "confirm", wide: "confirm"},
	"WithoutServers":      {narrow: "no-servers", wide: "no-servers"},
}

func TestEverySafeguardIsEnumerated(t *testing.T) {
	source, err := os.ReadFile("../../internal/recordstore/safeguards.go")
	if err != nil {
		t.Fatal(err)
	}

	var want []string
	for _, match := range regexp.MustCompile(`"(With\w+)"`).FindAllSubmatch(source, -1) {
		want = append(want, string(match[1]))
	}
	slices.Sort(want)
	want = slices.Compact(want)

	if got := slices.Sorted(maps.Keys(safeguards)); !slices.Equal(got, want) {
		t.Errorf("the enumeration has %v, want %v", got, want)
	}
}

// A flagSet has the flags of a call, by their names.
type flagSet map[string]string

// with returns a copy with more flags, or other values.
func (s flagSet) with(flags string) flagSet {
	result := make(flagSet)
	maps.Copy(result, s)
	for flag := range strings.FieldsSeq(flags) {
		name, _, _ := strings.Cut(flag, "=")
		result[name] = flag
	}
	return result
}

func (s flagSet) without(name string) flagSet {
	result := maps.Clone(s)
	delete(result, name)
	return result
}

func (s flagSet) String() string {
	return strings.Join(slices.Sorted(maps.Values(s)), " ")
}

// The second call of each pair adds a safeguard to the first, or widens one. Whichever flag is then forgotten
// in either call, it must not run. So no option can stand in for another one.
func TestNoSlipIsAcceptedAfterAnyPairOfCalls(t *testing.T) {
	testenv.RequireLong(t)
	firstCalls := []string{"", "service=web tag=stage nodes=s1", deploy + "tag=stage max-failures=2"}
	for _, s := range safeguards {
		firstCalls = append(firstCalls, s.needs+" "+s.narrow)
	}

	for _, flags := range firstCalls {
		first := flagSet{}.with(flags)
		t.Run(first.String(), func(t *testing.T) {
			numPairs := 0
			for _, s := range safeguards {
				withFleet(t, func(_ *testing.T, f *fleet) {
					if f.checkPair(first, first.with(s.needs+" "+s.wide)) {
						numPairs++
					}
				})
			}

			// A few options exclude each other, and a wait for health rules out adding a service.
			if want := len(safeguards) - 5; numPairs < want {
				t.Errorf("%d second calls were accepted, want at least %d", numPairs, want)
			}
		})
	}
}

// checkPair makes two calls, and tries all slips before and after the second. It reports whether that was
// accepted.
func (f *fleet) checkPair(first, second flagSet) bool {
	if second["rollback-of"] != "" {
		f.call("id=old node=s")
	}
	if got := f.call(first.String()); got.err != nil || got.started == nil {
		f.t.Fatalf("the first call has ended with %v, want it to start a node and succeed", got.err)
	}

	for name := range first {
		f.checkSlip(second, name, first)
	}

	if !f.call(second.String()).isDone {
		return false
	}

	for _, call := range []flagSet{first, second} {
		for name := range call {
			f.checkSlip(call, name, first, second)
		}
	}
	return true
}

// checkSlip checks that a call is refused if the flag with this name is forgotten.
func (f *fleet) checkSlip(call flagSet, name string, earlier ...flagSet) {
	slip := call.without(name)
	isRepeat := slices.ContainsFunc(earlier, func(other flagSet) bool { return maps.Equal(slip, other) })
	isStricter := name == "max-failures" && slip["batches"] != ""
	if isRepeat || isStricter {
		return
	}

	got := f.call(slip.String())
	isInvalid := errors.As(got.err, new(*consulexec.OptionError)) // another flag needs that one
	if !got.isRefusal() && !isInvalid {
		f.t.Fatalf("after %q, the call %q has started [%v], want it refused for lack of %s",
			earlier, slip, got, name)
	}
}
