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

// inBubble reports whether the calling goroutine is in a bubble of testing/synctest.
// That package has no function for this, but a bubble's clock starts in the year 2000.
func inBubble() bool {
	return time.Now().Year() < 2010
}

// checkBubble returns an error if the server was created outside of a bubble and the
// caller is in one, or the other way round. Without this check, the runtime would end
// the program with a message that does not mention the server.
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

// mustMatchBubble panics if checkBubble fails. Every exported method that touches the
// cluster's channels or timers calls it first, except for Close.
func (s *Server) mustMatchBubble() {
	if err := s.checkBubble(); err != nil {
		panic(err.Error())
	}
}
