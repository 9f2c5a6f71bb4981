package screen

// A heldText is a write that waits for [Screen.Release].
type heldText struct {
	text     string
	isStderr bool
}

// Hold keeps all text in memory that would not go to a terminal, until [Screen.Release] or
// [Screen.Discard].
func (s *Screen) Hold() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.isHolding = true
}

// Release prints what is held, if anything. Later text is printed at once.
func (s *Screen) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.isHolding = false
	for _, held := range s.held {
		if held.isStderr {
			s.logLocked(held.text)
		} else {
			s.printLocked(held.text)
		}
	}
	s.held = nil
}

// Discard drops what is held, if anything. Later text is printed at once.
func (s *Screen) Discard() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.isHolding = false
	s.held = nil
}
