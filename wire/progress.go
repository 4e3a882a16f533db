package wire

// ProgressHeader reports the progress of a backup. Before it sends the first byte, the node checks
// all keys, which can take minutes. If the request has this header with the value "true", the node
// meanwhile sends an interim answer (102) each second, with the percentage in this header.
const ProgressHeader = "Onced-Progress"
