package wire

// Directory names one data directory of a node.
type Directory struct {
	Node       NodeID
	Generation Generation
}
