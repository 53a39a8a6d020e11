package findings

import "flotilla/internal/util/phrase"

// StartOnLastServed is the next step if group 0 has no leader, and nodes refuse each other's data
// directories as replaced. It names no recovery, because the directories that have replaced them
// may be intact, and have later writes.
var StartOnLastServed = phrase.Next("start_on_last_served",
	"first start every node on the data directory from which it last served, even if that was the wrong --data, "+
		"because it may have writes that no other has; "+
		"only if those directories are lost for good, stop the nodes that are refused, and ask again")
