package stdin

import "golang.org/x/sys/unix"

// ioctlUnreadBytes is the ioctl request FIONREAD, which Linux also calls TIOCINQ.
const ioctlUnreadBytes = unix.TIOCINQ
