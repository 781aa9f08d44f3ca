package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
)

const (
	// That of kubectl and of client-go.
	pageObjects = 500
	allMapsPath = "/api/v1/configmaps"
)

type page struct {
	Metadata struct {
		Version  int64 `json:"resourceVersion,string"`
		Continue string
	}
	Items []object
}

// What a list has returned from the namespaces of the test.
type listing struct {
	preloadedCount int
	// Of the other objects, by their keys in the storage.
	versions  map[string]int64
	pageTimes []time.Duration
}

func (a *api) page(ctx context.Context, pathAndQuery string) (page, error) {
	body, err := a.open(ctx, http.MethodGet, pathAndQuery, listMetadata, nil)
	if err != nil {
		return page{}, err
	}
	defer body.Close()
	var result page
	err = json.NewDecoder(body).Decode(&result)
	return result, err
}

func (a *api) presentVersion(ctx context.Context) (int64, error) {
	emptyPage, err := a.page(ctx, mapsPath("default"))
	return emptyPage.Metadata.Version, err
}

// Lists in pages at an exact version, which only the storage can answer.
func (a *api) listAt(ctx context.Context, path string, version int64) (listing, error) {
	result := listing{versions: map[string]int64{}}
	position := fmt.Sprintf("resourceVersionMatch=Exact&resourceVersion=%d", version)
	formerKey := ""
	for {
		start := time.Now()
		page, err := a.page(ctx, fmt.Sprintf("%s?limit=%d&%s", path, pageObjects, position))
		if err != nil {
			return listing{}, err
		}
		result.pageTimes = append(result.pageTimes, time.Since(start))
		for _, item := range page.Items {
			key := storageKey(item.Metadata.Namespace, item.Metadata.Name)
			if key <= formerKey {
				return listing{}, fmt.Errorf("a list must be sorted, but %s follows %s", key, formerKey)
			}
			formerKey = key
			result.add(item.Metadata)
		}
		if page.Metadata.Continue == "" {
			return result, nil
		}
		position = "continue=" + url.QueryEscape(page.Metadata.Continue)
	}
}

// Lists all namespaces, and checks that the objects came from the storage.
func (a *api) listAll(ctx context.Context) (listing, error) {
	fetchedBefore, err := a.fetchedCount(ctx)
	if err != nil {
		return listing{}, err
	}
	version, err := a.presentVersion(ctx)
	if err != nil {
		return listing{}, err
	}
	result, err := a.listAt(ctx, allMapsPath, version)
	if statusOf(err) == http.StatusGone {
		return listing{}, fmt.Errorf("-compaction must be longer than a list of all objects takes: %w", err)
	}
	if err != nil {
		return listing{}, err
	}
	if result.preloadedCount != *objectCount {
		return listing{}, fmt.Errorf("the list has %d of %d preloaded objects", result.preloadedCount, *objectCount)
	}
	fetchedAfter, err := a.fetchedCount(ctx)
	if err == nil && fetchedAfter-fetchedBefore < *objectCount {
		return listing{}, fmt.Errorf("the list must come from the storage, but only %d objects did", fetchedAfter-fetchedBefore)
	}
	return result, err
}

func (l *listing) add(item metadata) {
	if strings.HasPrefix(item.Name, preloadedPrefix) {
		l.preloadedCount++
	} else if strings.HasPrefix(item.Namespace, namespacePrefix) {
		l.versions[storageKey(item.Namespace, item.Name)] = item.Version
	}
}
