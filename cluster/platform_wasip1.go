package cluster

// DefaultPlatform returns nil. Only the simulation (tools/chaos) is built for wasip1 (WebAssembly),
// and it sets Config.Platform.
func DefaultPlatform(Config) Platform { return nil }
