package main

import (
	"maps"
	"slices"

	"github.com/IBM/sarama"
)

// ends has the end offset of each topic's partitions. Go iterates over a map in random order.
type ends map[string]map[int32]int64

// scrape sends the requests of one scrape by a lag exporter such as kafka_exporter, which is built on sarama: two
// ListOffsets for each partition, and for each group an OffsetFetch of all partitions. It returns a row of group, topic,
// partition and lag for each committed offset, and each group's number of partitions without one.
func (saramaClient) scrape(ask *Ask, config *sarama.Config) (map[string]any, error) {
	client, err := sarama.NewClient([]string{ask.Servers}, config)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	all, err := endsOf(client, ask.Topics)
	if err != nil {
		return nil, err
	}
	rows, absent := [][]any{}, map[string]int{}
	for _, broker := range client.Brokers() {
		_ = broker.Open(config) // fails only if the connection is open already
		groups, err := groupsOf(broker)
		if err != nil {
			return nil, err
		}
		for _, group := range groups {
			response, err := broker.FetchOffset(all.request(group))
			if err != nil {
				return nil, err
			}
			for topic, blocks := range response.Blocks {
				for partition, block := range blocks {
					if block.Err != sarama.ErrNoError {
						return nil, block.Err
					} else if block.Offset == -1 {
						absent[group]++
					} else {
						rows = append(rows, []any{group, topic, partition, all[topic][partition] - block.Offset})
					}
				}
			}
		}
	}
	return map[string]any{"lag": rows, "absent": absent}, nil
}

func endsOf(client sarama.Client, topics []string) (ends, error) {
	all := ends{}
	for _, topic := range topics {
		partitions, err := client.Partitions(topic)
		if err != nil {
			return nil, err
		}
		all[topic] = map[int32]int64{}
		for _, partition := range partitions {
			if _, err = client.GetOffset(topic, partition, sarama.OffsetOldest); err != nil {
				return nil, err
			}
			if all[topic][partition], err = client.GetOffset(topic, partition, sarama.OffsetNewest); err != nil {
				return nil, err
			}
		}
	}
	return all, nil
}

func groupsOf(broker *sarama.Broker) ([]string, error) {
	listed, err := broker.ListGroups(&sarama.ListGroupsRequest{})
	if err != nil {
		return nil, err
	}
	names := slices.Collect(maps.Keys(listed.Groups))
	_, err = broker.DescribeGroups(&sarama.DescribeGroupsRequest{Groups: names})
	return names, err
}

func (all ends) request(group string) *sarama.OffsetFetchRequest {
	request := &sarama.OffsetFetchRequest{Version: 4, ConsumerGroup: group}
	for topic, partitions := range all {
		for partition := range partitions {
			request.AddPartition(topic, partition)
		}
	}
	return request
}
