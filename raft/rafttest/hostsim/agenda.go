package hostsim

// taskKind says what a task does.
type taskKind uint8

const (
	taskTick taskKind = iota + 1
	taskTurn
	taskSynced
	taskApply
	taskSave
	taskWrite
	taskArrive
	taskConnect
	taskRequest
	taskAnswer
	taskDeadline
	taskThink
	taskStart
	taskDrained
	taskResume
	taskMend
	taskSpace
	taskDisturb
	taskPhase
	taskHeal
	taskProbe
	taskLeave
	taskDo
	taskLook  // a steward decides
	taskJoin  // a node tries to join
	taskOff   // a node that was removed is switched off
	taskCare  // the current loss advances
	taskHaunt // a lost data directory runs once more
	taskExorcise
	taskCall // like taskDo, on no host
)

// anyLife marks a task that survives restarts of its host.
const anyLife = -1

// task is one thing to do.
type task struct {
	kind   taskKind
	value  uint32
	host   *host // nil if it belongs to no host
	life   int
	frame  *frame
	try    *try
	client *client
	link   *link
	do     func()
}
