package keyspaces

// SetMemory tells the node that its memory (mvcc.Options.Memory) has changed. The budget of clients
// and their requests follows. The caches keep the size that they had at the start.
func (n *Node) SetMemory(bytes int64) { n.tenants.budget.Resize(bytes / 8 * budgetEighths) }
