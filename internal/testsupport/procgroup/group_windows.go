package procgroup

import "os/exec"

// A Group does nothing on Windows. Its members receive Ctrl-C, but keep running if this
// program is killed.
type Group struct{}

// New returns a group.
func New() (*Group, error) { return &Group{}, nil }

// Add does nothing.
func (*Group) Add(*exec.Cmd) {}

// Close does nothing.
func (*Group) Close() {}
