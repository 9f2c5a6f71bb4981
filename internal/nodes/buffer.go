package nodes

import (
	"bytes"
	"slices"
)

// maxBlockSize limits the unused memory at the end of a blockBuffer.
const maxBlockSize = 1 << 20

// A blockBuffer collects bytes in a list of blocks. Unlike a slice that grows, it does not copy the
// bytes again and again, so it leaves no large garbage behind. The zero value is empty.
type blockBuffer struct {
	blocks [][]byte
	size   int
}

// write appends a copy of data.
func (b *blockBuffer) write(data []byte) {
	b.size += len(data)

	if len(b.blocks) > 0 {
		last := &b.blocks[len(b.blocks)-1]
		fits := min(len(data), cap(*last)-len(*last))
		*last = append(*last, data[:fits]...)
		data = data[fits:]
	}
	if len(data) > 0 {
		// Blocks grow with the buffer, so that thousands of small buffers waste little.
		capacity := max(len(data), min(b.size/8, maxBlockSize))
		b.blocks = append(b.blocks, append(make([]byte, 0, capacity), data...))
	}
}

// bytes returns the contents as one slice, or nil if there are none. The slice is shared with later
// calls, but write never changes it, and appending to it makes a copy.
func (b *blockBuffer) bytes() []byte {
	if len(b.blocks) == 0 {
		return nil
	}
	if len(b.blocks) > 1 {
		b.blocks = [][]byte{bytes.Join(b.blocks, nil)}
	}
	b.blocks[0] = slices.Clip(b.blocks[0])
	return b.blocks[0]
}

// truncate discards all but the first size bytes.
func (b *blockBuffer) truncate(size int) {
	if size < b.size {
		b.blocks = [][]byte{b.bytes()[:size:size]}
		b.size = size
	}
}
