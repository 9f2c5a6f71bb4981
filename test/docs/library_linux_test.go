package docs

import (
	"context"
	"fmt"
	"log"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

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
