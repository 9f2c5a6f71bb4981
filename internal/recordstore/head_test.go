package recordstore

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
)

func TestChecksumIsSaltedAndSlow(t *testing.T) {
	call := Call{Payload: []byte("secret")}
	first := newHead(call)
	second := newHead(call)

	if bytes.Equal(first.Checksum, second.Checksum) {
		t.Errorf("two records of a command have the checksum %x", first.Checksum)
	}
	checkEqual(t, "the bytes of the salt", len(first.Salt), 16)
	checkEqual(t, "Iterations", defaultIterations, 100_000)
}

func TestChecksumCoversEveryByteOfTheCommand(t *testing.T) {
	script := strings.Repeat("x", 512<<10)
	salt := make([]byte, saltSize)

	seen := make(map[string]bool)
	for _, end := range []string{"", " ", "\n", "a", "A", "\xfe", "\xff"} {
		sum := string(ChecksumOf([]byte(script+end), salt))
		if seen[sum] {
			t.Errorf("the script that ends with %q has the checksum of another", end)
		}
		seen[sum] = true
	}
}

func TestForgedTextsOfTheHeadAreBounded(t *testing.T) {
	head, _ := parseHead(marshal(Head{ID: longText, User: longText, Reason: longText}))

	cut := longText[:maxTextLength]
	checkNames(t, "ID, User and Reason", []string{head.ID, head.User, head.Reason}, cut, cut, cut)

	for id, want := range map[string]bool{cut: true, longText: false} {
		head := Head{RawID: []byte(id), Created: midYear(1970)}
		isValid := head.belongsIn(recordName(id))
		checkEqual(t, fmt.Sprintf("a RawID of %d bytes is valid", len(id)), isValid, want)
	}
}
