package stdin

import "golang.org/x/sys/unix"

// ioctlUnreadBytes is FIONREAD, under its other name.
const ioctlUnreadBytes = unix.TIOCINQ
