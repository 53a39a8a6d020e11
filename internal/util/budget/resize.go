package budget

// Resize changes the size of the budget. Reservations keep what they hold, so a budget that has
// shrunk may grant nothing until some are closed.
func (b *Budget) Resize(limit int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.limit.Store(limit)
	b.inDemand.Store(b.used > limit/reservePart)
	b.grant()
}
