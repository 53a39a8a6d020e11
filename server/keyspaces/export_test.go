package keyspaces

// UseUpPolls acts as if all the waiting calls that n may have were under way.
func (n *Node) UseUpPolls() { n.polls.Add(maxPolls) }
