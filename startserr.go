package flotilla

// Reverted returns ErrReverted if the data directory went back in time, and nil otherwise.
// Unlike Health it visits no group, so it is cheap enough to call for each request.
func (h *Host) Reverted() error { return h.starts.Err() }
