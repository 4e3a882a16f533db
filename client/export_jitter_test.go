package client

// SetJitter replaces the source of the pauses between tries. Call it before the first call.
func (c *Client) SetJitter(jitter func() float64) { c.jitter = jitter }
