//go:build !smallgenerations && !wasip1

package store

// At these limits, the next generation begins. With usual responses, that many keys fit into Pebble's cache.
// That matters, as a cache miss has to read and unpack a block. The limit in bytes is for large responses.
const (
	defaultGenerationKeys  = 1 << 17
	defaultGenerationBytes = 256 << 20
)
