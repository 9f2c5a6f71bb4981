package consul

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/consulexec/consulexec/internal/bom"
	"github.com/consulexec/consulexec/internal/secret"
)

// These limits keep a wrong path, such as /dev/zero, from exhausting the memory.
const (
	// MaxTokenSize limits a token and its file. Consul's tokens have 36 bytes.
	MaxTokenSize = 64 << 10

	// maxTLSFileSize is well above the size of a system's whole bundle of CAs, which is about 200 KB.
	maxTLSFileSize = 8 << 20
)

// A pathSetting is a field of [api.Config] that names a file or a directory.
type pathSetting struct {
	field    string
	variable string // the environment variable that supplies the default
	value    string
}

// check returns an error if the value names no file, and may be the secret that the file should contain.
// Call it before reading the file, because any other error would quote the value.
func (s pathSetting) check() error {
	if !secret.IsLikely(s.value) {
		return nil
	}
	_, err := os.Lstat(s.value)
	if err == nil {
		return nil
	}

	name := "api.Config." + s.field
	if s.value == os.Getenv(s.variable) {
		name = s.variable
	}
	cause := errors.Unwrap(err) // without the path
	return fmt.Errorf("%s wants a path, but its value looks like a secret, and names no file (%w): "+
		"save the secret in a file, and give its path", name, cause)
}

// readTextFile returns the contents of a file, which may be a pipe, in UTF-8 and without the
// byte-order mark that programs on Windows add. It fails if the file has more than limit bytes.
func readTextFile(path string, limit int) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	content, err := io.ReadAll(io.LimitReader(file, int64(limit)+1))
	switch {
	case err != nil:
		return nil, err
	case len(content) > limit:
		return nil, fmt.Errorf("%s is too large: want at most %d KiB", path, limit>>10)
	}
	return []byte(bom.Trim(bom.ToUTF8(string(content)))), nil
}
