package settings

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/consulexec/consulexec/internal/optionname"
)

// These limits are far above real use. They keep a mistake, such as the wrong file, from taking
// minutes or exhausting the memory, so check them before doing anything else with a value.
// docs/reliability.md lists them.
const (
	// MaxInputSize limits the bytes of the command, its arguments, its variables and its input
	// together. Consul's own limit is 512 KiB by default, and some people raise it to a few MiB.
	MaxInputSize = 32 << 20

	// MaxCount limits the number of names, of excluded names, of arguments and of variables. HashiCorp
	// recommends at most 5,000 nodes in a datacenter.
	MaxCount = 100_000

	// MaxBatchSizes limits the number of arguments of WithBatches.
	MaxBatchSizes = 1000

	// MaxNameLen limits the bytes of a short text, such as the name of a node or a service.
	MaxNameLen = 1 << 10

	// MaxDirLen is Linux's PATH_MAX.
	MaxDirLen = 4 << 10

	// MaxRegexpLen is low because each "a{1000}" compiles to a thousand instructions.
	MaxRegexpLen = 4 << 10

	// MaxFilterLen leaves room for a generated filter with thousands of comparisons. Even with every
	// byte escaped, the request stays within the 1 MiB that Consul accepts for its header.
	MaxFilterLen = 256 << 10
)

// ErrTooLarge is the problem with an input that exceeds MaxInputSize, alone or with the others.
var ErrTooLarge = fmt.Errorf("is too large: the command, its arguments, variables and input may have "+
	"%d MiB together, and Consul accepts about 350 KB by default; have the command download larger files",
	MaxInputSize>>20)

// CheckLen returns an error if text has more than limit bytes.
func CheckLen(text string, limit int) error {
	if len(text) > limit {
		return fmt.Errorf("has %d bytes: want at most %d", len(text), limit)
	}
	return nil
}

// CheckCount returns an error if count exceeds limit. things says what was counted, such as "names".
func CheckCount(count, limit int, things string) error {
	if count > limit {
		return fmt.Errorf("has %d %s: want at most %d", count, things, limit)
	}
	return nil
}

// ArgsSize returns how many bytes arguments count toward MaxInputSize.
func ArgsSize(args []string) int64 {
	var size int64
	for _, arg := range args {
		size += int64(len(arg) + len(" "))
	}
	return size
}

// EnvSize returns how many bytes variables count toward MaxInputSize.
func EnvSize(env map[string]string) int64 {
	var size int64
	for name, value := range env {
		size += int64(len(name) + len("=") + len(value))
	}
	return size
}

// An input is the command, or an option that adds to the size of the job.
type input struct {
	call optionname.Call
	size int64
}

func (s *Settings) inputs() []input {
	return []input{
		{call: commandCall, size: int64(len(s.Spec.Command))},
		{call: optionname.Call{Name: "WithArgs"}, size: ArgsSize(s.Spec.Args)},
		{call: optionname.Call{Name: "WithEnv"}, size: EnvSize(s.Spec.Env)},
		{call: optionname.Call{Name: "WithStdin"}, size: int64(len(s.Spec.Stdin))},
		{call: optionname.Call{Name: "WithDir"}, size: int64(len(s.Spec.Dir))},
	}
}

// LargestInput returns the input that contributes the most bytes to the job: either the command or
// one of the options.
func (s *Settings) LargestInput() optionname.Call {
	return slices.MaxFunc(s.inputs(), func(a, b input) int { return cmp.Compare(a.size, b.size) }).call
}

// checkInputSize checks the total size of the inputs.
func (s *Settings) checkInputSize() error {
	var total int64
	for _, input := range s.inputs() {
		total += input.size
	}
	if total > MaxInputSize {
		return s.Style.Wrap(s.LargestInput(), ErrTooLarge)
	}
	return nil
}
