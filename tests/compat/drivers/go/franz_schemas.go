// franz-go's client of the schema registry.
package main

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/sr"
)

// schemas takes a subject through its life at the registry ask.Servers, and reports each answer.
func (f franz) schemas(ctx context.Context, ask *Ask) (map[string]any, error) {
	client, err := sr.NewClient(sr.URLs(ask.Servers))
	if err != nil {
		return nil, err
	}
	seen := map[string]any{}
	note := func(step string, value any, err error) {
		var refusal *sr.ResponseError
		if errors.As(err, &refusal) {
			value = map[string]any{"error": refusal.ErrorCode}
		} else if err != nil {
			value = map[string]any{"error": err.Error()}
		}
		seen[step] = value
	}
	item, subject := ask.Topic+"/item", ask.Topic+"-value"
	order := sr.Schema{
		Schema:     `{"type": "record", "name": "Order", "fields": [{"name": "item", "type": "Item"}]}`,
		References: []sr.SchemaReference{{Name: "Item", Subject: item, Version: 1}},
	}
	other := sr.Schema{Schema: `"string"`}

	_, err = client.CreateSchema(ctx, item, sr.Schema{Schema: `{"type": "fixed", "name": "Item", "size": 4}`})
	note("item", nil, err)
	created, err := client.CreateSchema(ctx, subject, order)
	note("created", created, err)
	found, err := client.LookupSchema(ctx, subject, order)
	note("found", found, err)
	latest, err := client.SchemaByVersion(ctx, subject, -1)
	note("latest", latest, err)
	byGUID, err := client.SchemaByGUID(ctx, created.GUID)
	note("by guid", byGUID, err)
	text, err := client.SchemaTextByID(ctx, created.ID)
	note("text", text, err)
	referrers, err := client.SchemaReferences(ctx, item, 1)
	note("referrers", referrers, err)
	check, err := client.CheckCompatibility(sr.WithParams(ctx, sr.Verbose), subject, -1, other)
	note("check", check, err)
	_, err = client.CreateSchema(ctx, subject, other)
	note("incompatible", nil, err)

	level := client.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatNone}, subject)[0]
	note("level set", level.Level, level.Err)
	second, err := client.CreateSchema(ctx, subject, sr.Schema{Schema: `{"type": "integer"}`, Type: sr.TypeJSON})
	note("second", []any{second.Version, second.Type}, err)
	level = client.ResetCompatibility(ctx, subject)[0]
	note("level reset", level.Level, level.Err)

	imported := ask.Topic + "-imported"
	mode := client.SetMode(ctx, sr.ModeImport, imported)[0]
	note("mode", mode.Mode, mode.Err)
	third, err := client.CreateSchemaWithIDAndVersion(
		ctx, imported, sr.Schema{Schema: `syntax = "proto3"; message M {}`, Type: sr.TypeProtobuf}, second.ID+100, 7)
	note("imported", []int{third.ID - second.ID, third.Version}, err)

	_, err = client.DeleteSubject(ctx, item, sr.SoftDelete)
	note("referenced", nil, err)
	deleted, err := client.DeleteSubject(ctx, subject, sr.SoftDelete)
	note("deleted", deleted, err)
	deleted, err = client.DeleteSubject(ctx, subject, sr.HardDelete)
	note("purged", deleted, err)
	_, err = client.SchemaByID(ctx, created.ID)
	note("gone", nil, err)
	return seen, nil
}
