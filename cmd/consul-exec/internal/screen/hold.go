package screen

// A heldText is a write that is postponed until [Screen.Release].
type heldText struct {
	text     string
	isStderr bool
}

// Hold makes the Screen keep text in memory instead of printing it, until [Screen.Release] or
// [Screen.Discard] is called. Text that goes to a terminal is still printed immediately.
func (s *Screen) Hold() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.isHolding = true
}

// Release prints any text that [Screen.Hold] kept. Later text is printed immediately.
func (s *Screen) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.isHolding = false
	for _, held := range s.held {
		if held.isStderr {
			s.logLocked(held.text)
		} else {
			s.printLocked([]byte(held.text))
		}
	}
	s.held = nil
}

// Discard drops any text that [Screen.Hold] kept. Later text is printed immediately.
func (s *Screen) Discard() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.isHolding = false
	s.held = nil
}
