package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// gatewayClient keeps a connection open for each client of a load.
var gatewayClient = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}}

// jsonBytes is a request to the gateway whose fields are all bytes, which JSON has in base64.
type jsonBytes map[string][]byte

// gatewayLoads returns the loads of the scenario "width" that use the JSON gateway.
func gatewayLoads() []tableLoad {
	put := func(size int) jsonBytes { return jsonBytes{"key": []byte("json"), "value": []byte(randomValue(size))} }
	thousand := jsonBytes{"key": []byte(key(0)), "range_end": []byte(key(1000))}
	return []tableLoad{
		repeatedAfter("json-put", "JSON put", 16, 1500, posting("kv/put", put(*valueBytes))),
		repeatedAfter("json-put-100k", "JSON put of 100 KB", 2, 60, posting("kv/put", put(100_000))),
		repeatedAfter("json-get", "JSON get", 16, 2000, posting("kv/range", jsonBytes{"key": []byte(key(1))})),
		repeatedAfter("json-range", "JSON range of 1,000 keys", 2, 200, posting("kv/range", thousand)),
		repeatedAfter("json-watch", "put and its events, 50 JSON watches", 1, 100, watchInJSON),
	}
}

func posting(path string, request any) func(context.Context, *cluster) (operation, error) {
	return func(_ context.Context, c *cluster) (operation, error) {
		return func(ctx context.Context, _ *clientv3.Client, number int) error {
			answer, err := c.post(ctx, number, path, request)
			if err != nil {
				return err
			}
			defer answer.Close()
			return errorOf(io.Copy(io.Discard, answer))
		}, nil
	}
}

// watchInJSON opens watches that last as long as ctx. Its operation waits for the event of each.
func watchInJSON(ctx context.Context, c *cluster) (operation, error) {
	const watched = "json-watched"
	var streams []*bufio.Reader
	for i := range 50 {
		answer, err := c.post(ctx, i, "watch", map[string]jsonBytes{"create_request": {"key": []byte(watched)}})
		if err != nil {
			return nil, err
		}
		streams = append(streams, bufio.NewReader(answer))
		if _, err := streams[i].ReadBytes('\n'); err != nil { // says that the watch is created
			return nil, err
		}
	}
	value := randomValue(*valueBytes)
	return func(ctx context.Context, client *clientv3.Client, _ int) error {
		_, err := client.Put(ctx, watched, value)
		for i := 0; i < len(streams) && err == nil; i++ {
			_, err = streams[i].ReadBytes('\n')
		}
		return err
	}, nil
}

// post sends request to the gateway of the node that the client with this number uses. The caller
// closes the answer.
func (c *cluster) post(ctx context.Context, number int, path string, request any) (io.ReadCloser, error) {
	body, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}
	url := "http://" + c.Members[number%c.Nodes].Addr + "/v3/" + path
	post, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	answer, err := gatewayClient.Do(post)
	if err != nil {
		return nil, err
	}
	if answer.StatusCode != http.StatusOK {
		text, err := io.ReadAll(answer.Body)
		return nil, errors.Join(fmt.Errorf("%s: %s", answer.Status, text), err, answer.Body.Close())
	}
	return answer.Body, nil
}
