// Package readsinput recognizes commands that evidently read their standard input, such as
// `cat >FILE`. The caller refuses such a command if it would get no input, so in doubt, a command
// does not count.
//
// This file finds the simple commands that get the input of the whole command. The file table.go
// lists the programs that read their input, and match.go compares a simple command with that table.
package readsinput

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/textfile"
)

// maxSize limits the bytes of a command that is examined. The parser recurses for each "(", so the
// worst command of this size takes 64 MiB of stack: see BenchmarkInCommand.
const maxSize = 16 << 10

// interpreterPattern matches a "#!" line. Its group is the interpreter.
var interpreterPattern = regexp.MustCompile(`^#!\s*(?:\S*/env\s+(?:-S\s*)?)?(\S*)`)

// InCommand returns the name of a program in command that evidently reads the command's input, or "".
// shell is the path of the program that interprets the command, or "" for the agent's shell.
func InCommand(command, shell string) string {
	command = strings.TrimPrefix(command, textfile.ByteOrderMark)
	if match := interpreterPattern.FindStringSubmatch(command); match != nil {
		shell = match[1]
	}
	if shell != "" && !isShell(shell) {
		return ""
	}
	return inText(command, place{isWhole: true})
}

// InArgs is like [InCommand], but for a program and its arguments, which no shell interprets.
func InArgs(args []string) string {
	if len(strings.Join(args, " ")) > maxSize {
		return ""
	}

	var words []word
	for _, arg := range args {
		words = append(words, word{text: arg})
	}
	return inWords(words, place{isWhole: true})
}

func isShell(program string) bool {
	return shells.has(path.Base(program))
}

// A place describes the surroundings of a part of the command.
type place struct {
	isWhole      bool // the part is all that the command runs
	isRedirected bool // its output goes to a file, a pipe or a variable
}

// inText examines a shell's command. It is called again for the command of each "sh -c". That
// recursion is shallow, because the quotes and backslashes multiply with each level.
func inText(text string, at place) string {
	if len(text) > maxSize {
		return ""
	}
	file, err := syntax.NewParser().Parse(strings.NewReader(text), "")
	if err != nil {
		return ""
	}

	s := search{end: endOfCertainty(file)}
	return s.inList(file.Stmts, at)
}

// endOfCertainty returns the offset of the first "exec <", after which the input is another one, or of
// the first function with the name of a program in the table, after which that name means the function.
func endOfCertainty(file *syntax.File) uint {
	end := uint(maxSize)
	syntax.Walk(file, func(node syntax.Node) bool {
		stmt, isStmt := node.(*syntax.Stmt)
		if isStmt && (redefinesProgram(stmt) || replacesInput(stmt)) {
			end = min(end, stmt.Pos().Offset())
		}
		return true
	})
	return end
}

func redefinesProgram(stmt *syntax.Stmt) bool {
	function, isFunction := stmt.Cmd.(*syntax.FuncDecl)
	return isFunction && function.Name != nil && isInTable(function.Name.Value)
}

func replacesInput(stmt *syntax.Stmt) bool {
	call, isCall := stmt.Cmd.(*syntax.CallExpr)
	if !isCall || !hasOwnInput(stmt) {
		return false
	}
	return len(call.Args) > 0 && call.Args[len(call.Args)-1].Lit() == "exec" // also "command exec"
}

// A search examines the statements of one parsed text.
type search struct {
	end uint // the offset at which to stop
}

func (s search) inList(stmts []*syntax.Stmt, at place) string {
	at.isWhole = at.isWhole && len(stmts) == 1
	for _, stmt := range stmts {
		if program := s.inStatement(stmt, at); program != "" {
			return program
		}
	}
	return ""
}

func (s search) inStatement(stmt *syntax.Stmt, at place) string {
	if stmt.Pos().Offset() >= s.end || stmt.Background || hasOwnInput(stmt) {
		return ""
	}
	at.isRedirected = isRedirected(stmt, at.isRedirected)

	switch cmd := stmt.Cmd.(type) {
	case *syntax.CallExpr:
		if program := s.inAssignments(cmd.Assigns); program != "" {
			return program
		}
		return inWords(wordsOf(cmd.Args), at)
	case *syntax.DeclClause: // such as export
		return s.inAssignments(cmd.Args)
	case *syntax.TimeClause:
		if cmd.Stmt == nil {
			return ""
		}
		return s.inStatement(cmd.Stmt, at)
	case *syntax.Block:
		return s.inList(cmd.Stmts, at)
	case *syntax.Subshell:
		return s.inList(cmd.Stmts, at)
	case *syntax.IfClause:
		var stmts []*syntax.Stmt
		for branch := cmd; branch != nil; branch = branch.Else {
			stmts = append(stmts, branch.Cond...)
			stmts = append(stmts, branch.Then...)
		}
		return s.inList(stmts, at)
	case *syntax.BinaryCmd:
		if cmd.Op == syntax.Pipe || cmd.Op == syntax.PipeAll {
			return s.inStatement(cmd.X, place{isRedirected: true})
		}
		return s.inList([]*syntax.Stmt{cmd.X, cmd.Y}, at)
	default: // such as a loop or a case
		return ""
	}
}

// inAssignments examines the substitutions whose output is assigned, as in KEY=$(cat).
func (s search) inAssignments(assignments []*syntax.Assign) string {
	var stmts []*syntax.Stmt
	for _, assignment := range assignments {
		if assignment.Value != nil {
			stmts = append(stmts, substitutedIn(assignment.Value.Parts)...)
		}
	}
	return s.inList(stmts, place{isRedirected: true})
}

// substitutedIn returns the statements of the command substitutions in a word. It omits those inside
// another expansion, as in ${KEY:-$(cat)}, which may not run.
func substitutedIn(parts []syntax.WordPart) []*syntax.Stmt {
	var stmts []*syntax.Stmt
	for _, part := range parts {
		switch part := part.(type) {
		case *syntax.CmdSubst:
			stmts = append(stmts, part.Stmts...)
		case *syntax.DblQuoted:
			stmts = append(stmts, substitutedIn(part.Parts)...)
		}
	}
	return stmts
}

// hasOwnInput reports whether a redirection replaces the statement's standard input.
func hasOwnInput(stmt *syntax.Stmt) bool {
	return slices.ContainsFunc(stmt.Redirs, func(r *syntax.Redirect) bool {
		keepsInput := r.Op == syntax.RdrIn && wordOf(r.Word).text == devStdin
		return descriptorOf(r) == "0" && !keepsInput
	})
}

// isRedirected reports whether the statement's output goes to a file or a pipe. inherited says whether
// the output of the enclosing statement does.
func isRedirected(stmt *syntax.Stmt, inherited bool) bool {
	for _, r := range slices.Backward(stmt.Redirs) {
		if descriptorOf(r) == "1" {
			isDuplicate := r.Op == syntax.DplOut // such as >&2
			return !isDuplicate && isStored(wordOf(r.Word).text)
		}
	}
	return inherited
}

// isStored reports whether output to target ends up in a file. `cat >/dev/tcp/HOST/PORT` is a common way
// to probe a port, and needs no input.
func isStored(target string) bool {
	return target != "/dev/null" && !strings.HasPrefix(target, "/dev/tcp/")
}

// descriptorOf returns the number of the file descriptor that r redirects.
func descriptorOf(r *syntax.Redirect) string {
	if r.N != nil {
		return r.N.Value
	}
	if strings.HasPrefix(r.Op.String(), "<") {
		return "0"
	}
	return "1"
}
