package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/util/latency"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// growthPageKeys is the size of a page that Kubernetes asks for.
const growthPageKeys = 500

// timePage times the first page of all keys over the JSON gateway. A keyspace remembers the count, so the first request is reported
// separately from the median of ten repetitions.
func (g *growing) timePage(ctx context.Context, s sample) error {
	end := fmt.Sprint(growthKey(math.MaxUint64), g.keys.Load()) // a range that was not counted at an earlier size
	query, err := json.Marshal(map[string]any{"key": []byte(growthKey(0)), "range_end": []byte(end), "limit": growthPageKeys})
	if err := errors.Join(err, g.awaitCPUIdle()); err != nil {
		return err
	}
	client := http.Client{Transport: new(http.Transport), Timeout: rig.Timeout}
	defer client.CloseIdleConnections()
	var ms []float64
	for range 11 {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+g.Members[0].Addr+"/v3/kv/range", bytes.NewReader(query))
		if err != nil {
			return err
		}
		began := time.Now()
		r, err := client.Do(request)
		if err != nil {
			return err
		}
		body, err := io.ReadAll(r.Body)
		ms = append(ms, milliseconds(began))
		var page struct {
			Kvs   []struct{}
			Count int64 `json:",string"`
		}
		if err := errors.Join(err, r.Body.Close(), json.Unmarshal(body, &page)); err != nil || r.StatusCode != http.StatusOK {
			return errors.Join(fmt.Errorf("page: %s: %.200s", r.Status, body), err)
		} else if len(page.Kvs) != growthPageKeys || page.Count != g.keys.Load() {
			return fmt.Errorf("a page has %d keys and counts %d of %d", len(page.Kvs), page.Count, g.keys.Load())
		}
	}
	s[grownFirstPage], s[grownPage] = ms[0], latency.Quantile(ms[1:], 0.5)
	return nil
}

// timeLists lists about -listed keys at one revision in both ways, under 1,000 puts a second.
func (g *growing) timeLists(ctx context.Context, s sample) error {
	conn, err := g.Dial(rig.Default, g.Members[0].Addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	keys, kv := uint64(g.keys.Load()), pb.NewKVClient(conn)
	list := &pb.RangeRequest{Key: []byte(growthKey(0)), RangeEnd: []byte(growthKey(math.MaxUint64 / keys * min(keys, uint64(*growthListed))))}
	_, err = g.measure(ctx, "", g.pool.repeat(10, 100, g.put), func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 5*rig.Timeout)
		defer cancel()
		// A count of the range here would save the first page from making its own, which belongs to the time of the list.
		now, err := kv.Range(ctx, &pb.RangeRequest{Key: list.Key})
		if err != nil {
			return err
		}
		list.Revision = now.Header.Revision
		timed := func(name string, read func(context.Context, pb.KVClient, *pb.RangeRequest) (int64, error)) error {
			began := time.Now()
			n, err := read(ctx, kv, list)
			if s[name] = milliseconds(began); err != nil {
				return err
			}
			all, err := kv.Range(ctx, &pb.RangeRequest{Key: list.Key, RangeEnd: list.RangeEnd, Revision: list.Revision, CountOnly: true})
			if err == nil && n != all.Count {
				return fmt.Errorf("%s: %d keys in place of %d", name, n, all.Count)
			}
			return err
		}
		return errors.Join(timed(grownPaged, listInPages), timed(grownStream, listAsStream))
	})
	return err
}

func listInPages(ctx context.Context, kv pb.KVClient, list *pb.RangeRequest) (keys int64, err error) {
	for from := list.Key; ; {
		page, err := kv.Range(ctx, &pb.RangeRequest{Key: from, RangeEnd: list.RangeEnd, Revision: list.Revision, Limit: growthPageKeys})
		if keys += int64(len(page.GetKvs())); err != nil || !page.More {
			return keys, err
		}
		from = append(page.Kvs[len(page.Kvs)-1].Key, 0)
	}
}

func listAsStream(ctx context.Context, kv pb.KVClient, list *pb.RangeRequest) (keys int64, err error) {
	stream, err := kv.RangeStream(ctx, list)
	for err == nil {
		var chunk *pb.RangeStreamResponse
		chunk, err = stream.Recv()
		keys += int64(len(chunk.GetRangeResponse().GetKvs()))
	}
	if err == io.EOF {
		return keys, nil
	}
	return keys, err
}
