package main

// This file lists the interfaces that the subcommand output measures, and decodes what their
// clients print.

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/consulexec/consulexec"
)

// An outputInterface is one way to receive the output of a run.
type outputInterface struct {
	name   string
	client clientKind
	args   []string

	// decode returns the digests of the output that the client received. stdout is what the client
	// printed, and dir is the directory in which it ran.
	decode func(stdout []byte, dir string) (digests, error)

	// dropsNewlines is true if the digests leave out newlines. An interface for lines may split a
	// long line, and does not say whether the last line had a newline.
	dropsNewlines bool
}

// A clientKind says which binary is the client of an interface.
type clientKind int

const (
	libraryClient clientKind = iota // this benchmark; see receivers
	programClient                   // consul-exec
	consulClient                    // consul
	sshClient                       // ssh, once for each node
)

var (
	textFormat = outputInterface{
		name:          "`-format=text`",
		client:        programClient,
		decode:        decodeText,
		dropsNewlines: true,
	}
	groupFormat = outputInterface{
		name:          "`-format=group`",
		client:        programClient,
		args:          []string{"-format=group"},
		decode:        decodeGroups,
		dropsNewlines: true,
	}
	diffFormat = outputInterface{
		name:          "`-format=diff`",
		client:        programClient,
		args:          []string{"-format=diff"},
		decode:        decodeDiffs,
		dropsNewlines: true,
	}
	jsonFormat = outputInterface{
		name:   "`-format=json`",
		client: programClient,
		args:   []string{"-format=json"},
		decode: decodeJSONLines,
	}
	rawFormat = outputInterface{
		name:   "`-format=raw`",
		client: programClient,
		args:   []string{"-format=raw"},
		decode: decodeRaw,
	}
	outputDir = outputInterface{
		name:   "`-output-dir`",
		client: programClient,
		args:   []string{"-output-dir=."},
		decode: decodeOutputDir,
	}
	consulExecText = outputInterface{
		name:          clientConsulExec,
		client:        consulClient,
		args:          []string{"exec"},
		decode:        decodeText,
		dropsNewlines: true,
	}
	parallelSSH = outputInterface{
		name:   "SSH",
		client: sshClient,
		decode: decodeOutputDir,
	}
)

var (
	libraryInterfaces = []outputInterface{
		{name: "`Result`", args: receiverArgs("result"), decode: decodeDigests},
		{name: "`Result` as JSON", args: receiverArgs("json"), decode: decodeResult},
		{name: "`OnLine`", args: receiverArgs("lines"), decode: decodeDigests, dropsNewlines: true},
		{name: "`OnOutput`", args: receiverArgs("chunks"), decode: decodeDigests},
		{name: "`Events`", args: receiverArgs("events"), decode: decodeDigests},
	}

	manyNodesInterfaces = slices.Concat(libraryInterfaces,
		[]outputInterface{textFormat, groupFormat, diffFormat, jsonFormat, outputDir})

	oneNodeInterfaces = slices.Concat(manyNodesInterfaces, []outputInterface{rawFormat})
)

// A digest identifies a node's output.
type digest struct {
	Size     int
	Checksum uint32 // CRC-32, which adds little to a client's CPU time
}

func (d digest) String() string {
	return fmt.Sprintf("%d bytes with the checksum %08x", d.Size, d.Checksum)
}

// digests holds the digest of each node, by the node's name.
type digests map[string]digest

// add adds the next piece of a node's output.
func (d digests) add(node string, output []byte) {
	d[node] = digest{
		Size:     d[node].Size + len(output),
		Checksum: crc32.Update(d[node].Checksum, crc32.IEEETable, output),
	}
}

func (d digests) addWithoutNewlines(node string, output []byte) {
	d.add(node, bytes.ReplaceAll(output, []byte("\n"), nil))
}

func digestsOf(nodes []consulexec.NodeResult) digests {
	received := make(digests)
	for _, node := range nodes {
		received.add(node.Node, node.Output)
	}
	return received
}

// decodeDigests decodes digests that the client computed itself.
func decodeDigests(stdout []byte, _ string) (digests, error) {
	var received digests
	err := json.Unmarshal(stdout, &received)
	return received, err
}

func decodeResult(stdout []byte, _ string) (digests, error) {
	var result consulexec.Result
	err := json.Unmarshal(stdout, &result)
	return digestsOf(result.Nodes), err
}

func decodeText(stdout []byte, _ string) (digests, error) {
	received := make(digests)
	outputs, _ := parseConsulExec(stdout)
	for node, output := range outputs {
		received.addWithoutNewlines(node, output)
	}
	return received, nil
}

func decodeGroups(stdout []byte, _ string) (digests, error) {
	received := make(digests)
	for _, group := range parseGroups(stdout) {
		received.addWithoutNewlines(group.node, group.text)
	}
	return received, nil
}

// decodeDiffs decodes the diffs of outputs that have nothing in common. Each such diff removes the
// whole output of the reference, and adds the whole output of another node.
func decodeDiffs(stdout []byte, dir string) (digests, error) {
	const headerLines = 3 // the names of both nodes, and the range of the only hunk

	groups := parseGroups(stdout)
	if len(groups) < 2 {
		return decodeGroups(stdout, dir) // a single node is printed without a diff
	}

	received := make(digests)
	reference := groups[0].node
	for _, group := range groups[1:] {
		delete(received, reference)

		lineNumber := 0
		for line := range bytes.Lines(group.text) {
			lineNumber++
			if lineNumber <= headerLines {
				continue
			}

			switch text := bytes.TrimSuffix(line[1:], []byte("\n")); line[0] {
			case '-':
				received.add(reference, text)
			case '+':
				received.add(group.node, text)
			}
		}
	}
	return received, nil
}

// A printedGroup is what -format=group or -format=diff printed for a group of one node.
type printedGroup struct {
	node string
	text []byte // without its indentation
}

// parseGroups returns the groups in lines like these:
//
//	==> node-0000 (1): finished with exit code 0
//	    some output
func parseGroups(stdout []byte) []printedGroup {
	var groups []printedGroup
	for line := range bytes.Lines(stdout) {
		if heading, found := bytes.CutPrefix(line, []byte("==> ")); found {
			node, _, _ := strings.Cut(string(heading), " ")
			groups = append(groups, printedGroup{node: node})
		}
		if text, found := bytes.CutPrefix(line, []byte("    ")); found && len(groups) > 0 {
			group := &groups[len(groups)-1]
			group.text = append(group.text, text...)
		}
	}
	return groups
}

// decodeJSONLines decodes -format=json, which contains the output twice: in the events, and in the
// summary on the last line.
func decodeJSONLines(stdout []byte, _ string) (digests, error) {
	lines := slices.Collect(bytes.Lines(stdout))
	if len(lines) == 0 {
		return nil, errors.New("there is no summary")
	}

	received := make(digests)
	for _, line := range lines[:len(lines)-1] {
		var event consulexec.Event
		if err := json.Unmarshal(line, &event); err != nil {
			return nil, err
		}
		if event.Type == consulexec.EventOutput {
			received.add(event.Node, event.Output)
		}
	}

	var summary struct{ Nodes []consulexec.NodeResult }
	if err := json.Unmarshal(lines[len(lines)-1], &summary); err != nil {
		return nil, err
	}
	if !maps.Equal(digestsOf(summary.Nodes), received) {
		return nil, errors.New("the output in the summary differs from that in the events")
	}
	return received, nil
}

func decodeRaw(stdout []byte, _ string) (digests, error) {
	received := make(digests)
	received.add(outputNodeName(0), stdout)
	return received, nil
}

func decodeOutputDir(_ []byte, dir string) (digests, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	received := make(digests)
	for _, entry := range entries {
		node, isOutput := strings.CutSuffix(entry.Name(), ".stdout")
		if !isOutput {
			continue
		}
		output, err := os.ReadFile(filepath.Join(dir, entry.Name()))
		if err != nil {
			return nil, err
		}
		received.add(node, output)
	}
	return received, nil
}
