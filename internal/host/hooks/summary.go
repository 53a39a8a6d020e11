package hooks

import (
	"context"

	"flotilla/internal/format/mvccwire"
)

// Querier is the flotilla.Group of a keyspace, for reading.
type Querier interface {
	Query(ctx context.Context, query []byte) ([]byte, error)
}

// ReadSummary reads the figures of a keyspace linearizably, which wakes it.
func ReadSummary(ctx context.Context, g Querier) (mvccwire.Summary, error) {
	result, err := g.Query(ctx, mvccwire.Request(mvccwire.OpSummary, nil))
	if err != nil {
		return mvccwire.Summary{}, err
	}
	answer, err := mvccwire.ReadAnswer(result)
	if err != nil {
		return mvccwire.Summary{}, err
	}
	return mvccwire.ReadSummary(answer.Message)
}
