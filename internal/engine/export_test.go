package engine

// Inquiries returns how many attempts the engine remembers to have asked about.
func (e *Engine) Inquiries() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.questions)
}
