package docs

import (
	"context"
	"fmt"
	"log"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

func Example_arguments() {
	withOutputCluster(exectest.RunCommand, func(ctx context.Context) {
		name := "bob; echo $(whoami)" // from a web form

		result, err := consulexec.Run(ctx, "echo",
			consulexec.WithArgs("hello,", name),
			consulexec.WithDir("/usr"), // instead of the agent's directory
			consulexec.WithNodes("web-1"),
		)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s", result.Nodes[0].Output)
		// Output: hello, bob; echo $(whoami)
	})
}

func Example_failingSteps() {
	withOutputCluster(exectest.RunCommand, func(ctx context.Context) {
		commands := []string{
			"false; true",
			"false && true",
			"set -e; false; true",
			"set -e; false && true; true",
			"set -e; false | true",
		}
		for _, command := range commands {
			result, _ := consulexec.Run(ctx, command, consulexec.WithNodes("web-1"))
			fmt.Printf("%s: %v\n", command, result.Nodes[0].State)
		}
		// Output:
		// false; true: succeeded
		// false && true: failed
		// set -e; false; true: failed
		// set -e; false && true; true: succeeded
		// set -e; false | true: succeeded
	})
}
