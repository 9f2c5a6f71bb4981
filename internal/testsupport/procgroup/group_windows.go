package procgroup

import "os/exec"

// A Group does nothing on Windows. Its members get Ctrl-C, but outlive a program that is killed.
type Group struct{}

// New returns a group.
func New() (*Group, error) { return &Group{}, nil }

// Add does nothing.
func (*Group) Add(*exec.Cmd) {}

// Close does nothing.
func (*Group) Close() {}
