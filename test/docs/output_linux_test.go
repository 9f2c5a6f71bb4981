package docs

import (
	"context"
	"fmt"
	"log"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// These examples really run their commands, under the runner, which needs Linux.

func TestOutputPageShowsWhatItsScriptsPrint(t *testing.T) {
	t.Parallel()

	examples := []shellExample{
		{name: "script", substring: "#!/bin/sh"},
		{name: "arguments", substring: "-shell=false"},
		{name: "environment and input", substring: "-stdin-file"},
	}
	for _, example := range examples {
		t.Run(example.name, func(t *testing.T) {
			t.Parallel()
			example.check(t, exectest.RunCommand)
		})
	}
}

func Example_untrustedInput() {
	withOutputCluster(exectest.RunCommand, func(ctx context.Context) {
		name := "bob; echo $(whoami)" // from a web form

		result, err := consulexec.Run(ctx, `printf 'hello, %s\n' "$1"`,
			consulexec.WithNodes("web-1"),
			consulexec.WithArgs(name),
		)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s", result.Nodes[0].Output)
		// Output: hello, bob; echo $(whoami)
	})
}

func Example_environmentAndInput() {
	withOutputCluster(exectest.RunCommand, func(ctx context.Context) {
		result, err := consulexec.Run(ctx, `echo "release $RELEASE:"; sort`,
			consulexec.WithNodes("web-1"),
			consulexec.WithEnv(map[string]string{"RELEASE": "57"}),
			consulexec.WithStdin([]byte("worker\napi\n")),
		)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s", result.Nodes[0].Output)
		// Output:
		// release 57:
		// api
		// worker
	})
}
