package consulexec

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// maxErrorLen is a generous bound for an error that shortens its values.
const maxErrorLen = 1000

// checkShortOptionError checks that err is an OptionError for the named option, and that it is short.
func checkShortOptionError(t *testing.T, err error, option string) {
	t.Helper()

	var optionErr *OptionError
	if !errors.As(err, &optionErr) || optionErr.Option != option {
		t.Fatalf("got the error %.300v, want an OptionError for %s", err, option)
	}
	if n := max(len(err.Error()), len(optionErr.Value)); n > maxErrorLen {
		t.Errorf("the error or its value has %d bytes, want at most %d: %.300v", n, maxErrorLen, err)
	}
}

func asFlag(option OptionValue) string { return fmt.Sprint("-", option.Name, "=", option.Values) }

func TestInputBeyondItsLimitIsRefusedWithoutBeingCopied(t *testing.T) {
	const maxAllocated = 8 << 20

	huge := strings.Repeat("x", 32<<20+1)
	hugeBytes := []byte(huge)
	many := slices.Repeat([]string{"1"}, 100_001)
	variables := make(map[string]string)
	for i := range many {
		variables["V"+strconv.Itoa(i)] = ""
	}

	tests := []struct {
		option string
		make   func() Option
	}{
		{option: "WithNodes", make: func() Option { return WithNodes(many...) }},
		{option: "WithNodes", make: func() Option { return WithNodes("a", huge) }},
		{option: "WithoutNodes", make: func() Option { return WithoutNodes(many...) }},
		{option: "WithoutNodes", make: func() Option { return WithoutNodes(huge) }},
		{option: "WithService", make: func() Option { return WithService(huge) }},
		{option: "WithFilter", make: func() Option { return WithFilter(huge) }},
		{option: "WithNodeRegexp", make: func() Option { return WithNodeRegexp(huge) }},
		{option: "WithServiceIDRegexp", make: func() Option { return WithServiceIDRegexp(huge) }},
		{option: "WithTagRegexp", make: func() Option { return WithTagRegexp(huge) }},
		{option: "WithRollbackOf", make: func() Option { return WithRollbackOf(huge) }},
		{option: "WithArgs", make: func() Option { return WithArgs(many...) }},
		{option: "WithArgs", make: func() Option { return WithArgs(huge) }},
		{option: "WithEnv", make: func() Option { return WithEnv(variables) }},
		{option: "WithEnv", make: func() Option { return WithEnv(map[string]string{huge: ""}) }},
		{option: "WithDir", make: func() Option { return WithDir(huge) }},
		{option: "WithStdin", make: func() Option { return WithStdin(hugeBytes) }},
		{option: "WithShell", make: func() Option { return WithShell(huge) }},
		{option: "WithReason", make: func() Option { return WithReason(huge) }},
		{option: "WithBatches", make: func() Option { return WithBatches(many...) }},
		{option: "WithBatches", make: func() Option { return WithBatches(huge) }},
		{option: "WithMinAvailable", make: func() Option { return WithMinAvailable(huge) }},
		{option: "WithDeployGroup", make: func() Option { return WithDeployGroup(huge) }},
		{option: "WithToken", make: func() Option { return WithToken(huge) }},
		{option: "WithDatacenter", make: func() Option { return WithDatacenter(huge) }},
		{option: "WithPrefix", make: func() Option { return WithPrefix(huge) }},
	}

	check := func(t *testing.T, option, command string, options func() []Option) {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := New(command, options()...)
		runtime.ReadMemStats(&after)

		checkShortOptionError(t, err, option)
		if n := after.TotalAlloc - before.TotalAlloc; n > maxAllocated {
			t.Errorf("the refusal allocated %d bytes, want at most %d", n, maxAllocated)
		}
	}
	for _, test := range tests {
		t.Run(test.option, func(t *testing.T) {
			check(t, test.option, "ls", func() []Option { return []Option{test.make()} })
			options := func() []Option { return []Option{test.make(), WithFlagNames(asFlag)} }
			check(t, test.option, "ls", options)
		})
	}
	t.Run("command", func(t *testing.T) {
		check(t, "command", huge, func() []Option { return nil })
	})
}

func TestLimitsApplyToSums(t *testing.T) {
	stdin := WithStdin(make([]byte, 32<<20-len("ls")))
	configForCommand(t, "ls", stdin)
	checkNewFails(t, "pwd", []Option{stdin}, "WithStdin: is too large", "32 MiB")

	half := WithoutNodes(slices.Repeat([]string{"a"}, 50_000)...)
	configForCommand(t, "ls", half, half)
	checkNewFails(t, "ls", []Option{half, half, half}, "WithoutNodes: has 150000 names: want at most 100000")
}

func TestErrorsShortenLongValuesWithinTheLimits(t *testing.T) {
	long := strings.Repeat("ä", 505)
	options := map[string][]Option{
		"WithNodes":      {WithNodes(long), WithNodes(long, long, "")},
		"WithNodeRegexp": {WithNodeRegexp(long), WithNodeRegexp("(" + long)},
		"WithEnv":        {WithEnv(map[string]string{long: ""}), WithEnv(map[string]string{long + "=": ""})},
		"WithDir":        {WithDir(long)},
		"WithPrefix":     {WithPrefix(long + "/")},
	}
	for name, variants := range options {
		for _, option := range variants {
			_, err := New("ls", option)
			checkShortOptionError(t, err, name)
		}
	}
}
