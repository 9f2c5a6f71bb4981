package exectest

import (
	"errors"
	"time"
)

var (
	errCreatedOutsideBubble = errors.New(
		"exectest: this Server was made outside of the synctest bubble that uses it: " +
			"call NewServer in the function of synctest.Test")

	errUsedOutsideBubble = errors.New(
		"exectest: this Server was made in a synctest bubble and is used outside of it: " +
			"call NewServer outside, or use it inside")
)

// inBubble reports whether the calling goroutine is in a testing/synctest bubble. That package
// offers no way to ask, so inBubble relies on a bubble's clock starting in the year 2000.
func inBubble() bool {
	return time.Now().Year() < 2010
}

// checkBubble returns an error if the server was created outside a bubble and the caller is inside
// one, or vice versa. Without this check, the runtime would crash the program with a message that
// does not mention the server.
func (s *Server) checkBubble() error {
	usedInBubble := inBubble()
	if usedInBubble && !s.createdInBubble {
		return errCreatedOutsideBubble
	}
	if !usedInBubble && s.createdInBubble {
		return errUsedOutsideBubble
	}
	return nil
}

// mustMatchBubble panics if checkBubble fails. Except for Close, every exported method that uses
// the cluster's channels or timers calls mustMatchBubble first.
func (s *Server) mustMatchBubble() {
	if err := s.checkBubble(); err != nil {
		panic(err.Error())
	}
}
