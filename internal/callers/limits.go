package callers

import "time"

// What a node keeps of one keyspace.
const (
	// minutes is the length of the window in which clients are counted, including the minute under way.
	minutes = 5
	// maxClients bounds the clients. One that causes more than 1/maxClients of the load is always among them.
	maxClients = 64
	// maxLists bounds the ranges that are tracked for one client.
	maxLists = 4
	// maxSlow bounds the slow requests, here and in a Report. The keptSlowest are not displaced by newer ones, so the victims
	// of an expensive request do not hide it.
	maxSlow, keptSlowest = 16, 4
	// slowRetention is long enough for an operator to react to an alert.
	slowRetention = time.Hour
	// maxKeyBytes and maxNameBytes are where keys and names are cut off.
	maxKeyBytes, maxNameBytes = 127, 96
)

// What a Report has.
const (
	// shownClients bounds the clients. The shownListers with the most lists are among them, however cheap those lists are.
	shownClients, shownListers = 10, 3
	shownReads                 = 3
	shownCertificates          = 10
	// gatherTimeout is how long a hung node delays a Report.
	gatherTimeout = 2 * time.Second
)
