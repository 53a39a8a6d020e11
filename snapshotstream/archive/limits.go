package archive

// The limits of an archive. Packages snapshotstream and catalog limit its contents.
const (
	// maxHeader bounds an encoded archive header, of later versions too: today's has some 700 bytes
	// at most.
	maxHeader = 16 << 10
	// maxName and maxProgram bound the cluster's name and the program's version, as in the catalog.
	maxName    = 512
	maxProgram = 64
	// bufferBytes is read and written at a time.
	bufferBytes = 64 << 10
)
