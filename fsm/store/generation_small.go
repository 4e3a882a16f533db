//go:build smallgenerations && !wasip1

package store

// For tests alone, which then have many generations with few keys.
const (
	defaultGenerationKeys  = 32
	defaultGenerationBytes = 256 << 10
)
