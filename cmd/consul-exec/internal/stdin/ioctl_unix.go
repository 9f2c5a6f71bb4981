//go:build unix && !linux

package stdin

// ioctlUnreadBytes is FIONREAD from <sys/filio.h>, which package unix lacks.
const ioctlUnreadBytes = 0x4004667f
