// franz-go share consumers that accept every record of a topic.
//
// The measurement begins with the first records, so that the first join does not count, and ends after -seconds or with the last of -records.
// The result is printed as JSON.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

type result struct {
	Records int64   `json:"records"` // within the measurement
	Total   int64   `json:"total"`
	Seconds float64 `json:"seconds"`
}

func main() {
	broker := flag.String("broker", "", "host:port")
	topic := flag.String("topic", "", "a topic that has records")
	group := flag.String("group", "", "a share group that begins at the earliest offset")
	consumers := flag.Int("consumers", 1, "members of the group")
	records := flag.Int64("records", 0, "in the topic")
	seconds := flag.Float64("seconds", 1, "of the measurement")
	flag.Parse()

	var taken atomic.Int64
	var ended sync.WaitGroup
	served := make(chan struct{}, *consumers)
	ctx, cancel := context.WithCancel(context.Background())
	for range *consumers {
		client, err := kgo.NewClient(kgo.SeedBrokers(*broker), kgo.ShareGroup(*group), kgo.ConsumeTopics(*topic),
			kgo.ShareMaxRecords(500), kgo.FetchMaxWait(500*time.Millisecond))
		check(err)
		take := func() {
			fetches := client.PollFetches(ctx)
			if ctx.Err() != nil {
				return
			}
			check(fetches.Err())
			client.MarkAcks(kgo.AckAccept)
			if taken.Add(int64(fetches.NumRecords())) >= *records {
				cancel()
			}
		}
		ended.Go(func() {
			take()
			served <- struct{}{}
			for ctx.Err() == nil {
				take()
			}
			client.Close()
		})
	}
	<-served
	before, began := taken.Load(), time.Now()
	time.AfterFunc(time.Duration(*seconds*float64(time.Second)), cancel)
	<-ctx.Done()
	measured := result{taken.Load() - before, taken.Load(), time.Since(began).Seconds()}
	ended.Wait()
	check(json.NewEncoder(os.Stdout).Encode(measured))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
