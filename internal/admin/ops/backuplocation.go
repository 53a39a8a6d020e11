package ops

// BackupLocation is the location that the operator has named with `cluster recover --from`. The
// zero value means the location in the cluster's settings.
type BackupLocation struct {
	URL      string `max:"text"`
	Endpoint string `max:"text"`
	Region   string `max:"text"`
	// Credentials is the path of a file, or a keyword. No secret is sent.
	Credentials string `max:"text"`
	// Timelines are the cluster's timelines as the command sees them there. One name can lead to
	// different directories at two machines, and two names to one, so a node recognizes the
	// location by these.
	Timelines []SeenTimeline `max:"groups"`
}

// SeenTimeline says when a timeline began, and when it was last written to, in Unix milliseconds.
type SeenTimeline struct {
	ID          string `max:"text"`
	Began, Last int64
}

// ReviewBackupAt is ReviewBackup of all that recoveries have lost, at a given location. It is a
// command of its own because only an administrator may make a node read a location.
var ReviewBackupAt = NewCommand[BackupLocation, BackupReview](Op{
	Name:   "backup review --from",
	Action: "compare the backup",
	Rights: Admins,
	Retry:  Read,
	Audit:  Quiet,
	Traits: LongTimeout,
})

// IsNamed reports whether the operator has named a location.
func (p BackupLocation) IsNamed() bool { return p.URL != "" }
