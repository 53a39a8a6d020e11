package byteio

import (
	"bufio"
	"io"
	"sync"
)

// pipeBytes is how much a producer writes before its consumer runs.
const pipeBytes = 256 << 10

// Pipe lets consume read what produce writes, and returns when both have returned. An error of
// produce reaches consume as a read error.
func Pipe(produce func(io.Writer) error, consume func(io.Reader) error) error {
	from, to := io.Pipe()
	var producing sync.WaitGroup
	defer producing.Wait()
	defer from.Close()
	producing.Go(func() {
		buffered := bufio.NewWriterSize(to, pipeBytes)
		err := produce(buffered)
		if err == nil { // after a failure, the buffered rest could make the data look complete
			err = buffered.Flush()
		}
		to.CloseWithError(err)
	})
	return consume(from)
}
