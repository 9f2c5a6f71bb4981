package main

// This file contains the clients of the library for the subcommand output. Each runs in a process
// of its own, so that the time and memory of the fake cluster do not count as the client's.

import (
	"context"
	"encoding/json"
	"os"

	"github.com/consulexec/consulexec"
)

// receivers run a command on all nodes, and print what they received.
var receivers = map[string]func(context.Context) error{
	"result": receiveResult,
	"json":   receiveJSON,
	"lines":  receiveLines,
	"chunks": receiveChunks,
	"events": receiveEvents,
}

// receiverArgs returns the arguments that make this program run one of the receivers.
func receiverArgs(name string) []string {
	return []string{"receive", name}
}

func isReceiverProcess() bool {
	return len(os.Args) == 3 && os.Args[1] == "receive" && receivers[os.Args[2]] != nil
}

func receiveResult(ctx context.Context) error {
	result, err := consulexec.Run(ctx, fakeCommand)
	if err != nil {
		return err
	}
	return printJSON(digestsOf(result.Nodes))
}

func receiveJSON(ctx context.Context) error {
	result, err := consulexec.Run(ctx, fakeCommand)
	if err != nil {
		return err
	}
	return printJSON(result)
}

func receiveLines(ctx context.Context) error {
	received := make(digests)
	var buffer [4096]byte // converting each line to a slice would allocate
	onLine := consulexec.OnLine(func(node, line string) {
		for line != "" {
			n := copy(buffer[:], line)
			received.add(node, buffer[:n])
			line = line[n:]
		}
	})

	if _, err := consulexec.Run(ctx, fakeCommand, onLine, consulexec.WithoutOutput()); err != nil {
		return err
	}
	return printJSON(received)
}

func receiveChunks(ctx context.Context) error {
	received := make(digests)
	onOutput := consulexec.OnOutput(received.add)

	if _, err := consulexec.Run(ctx, fakeCommand, onOutput, consulexec.WithoutOutput()); err != nil {
		return err
	}
	return printJSON(received)
}

func receiveEvents(ctx context.Context) error {
	e, err := consulexec.New(fakeCommand, consulexec.WithoutOutput())
	if err != nil {
		return err
	}

	received := make(digests)
	for event := range e.Events(ctx) {
		if event.Type == consulexec.EventOutput {
			received.add(event.Node, event.Output)
		}
	}
	if _, err := e.Wait(); err != nil {
		return err
	}
	return printJSON(received)
}

func printJSON(value any) error {
	return json.NewEncoder(os.Stdout).Encode(value)
}
