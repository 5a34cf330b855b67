package main

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var franzSharers sync.Map // by the test's names

var franzVerdicts = map[string]kgo.AckStatus{"": kgo.AckAccept, "release": kgo.AckRelease, "reject": kgo.AckReject}

func (f franz) share(ctx context.Context, ask *Ask) (map[string]any, error) {
	if ask.Op == "share_join" {
		client, err := f.open(ask, kgo.ShareGroup(ask.Group), kgo.ConsumeTopics(ask.Topic), kgo.ShareMaxRecords(10),
			kgo.FetchMaxWait(100*time.Millisecond), kgo.MetadataMinAge(200*time.Millisecond))
		franzSharers.Store(ask.Sharer, client)
		return map[string]any{}, err
	}
	found, _ := franzSharers.Load(ask.Sharer)
	client := found.(*kgo.Client)
	if ask.Op == "share_leave" {
		franzSharers.Delete(ask.Sharer)
		client.Close()
		return map[string]any{}, nil
	}
	briefly, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	fetches := client.PollFetches(briefly)
	if err := fetches.Err(); err != nil && !errors.Is(err, context.DeadlineExceeded) {
		return nil, err
	}
	records := [][]any{}
	for _, record := range fetches.Records() {
		record.Ack(franzVerdicts[ask.Verdicts[string(record.Value)]])
		records = append(records, []any{string(record.Value), record.DeliveryCount()})
	}
	return map[string]any{"records": records}, client.FlushAcks(ctx)
}
