package wire

// ProgressHeader is "true" in a request for a backup whose client wants to know how far the node is.
// Before the first byte of a backup, the node checks all keys, which can take minutes. It then sends
// an interim answer, 102, each second, in which this header has the percentage.
const ProgressHeader = "Onced-Progress"
