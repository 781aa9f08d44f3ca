package main

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"time"

	"holdfast/scale/run"
)

// When the write was first sent. It also tells one write of an object from the other.
const sentAnnotation = "sent"

// Creates an object, updates it and reads it.
func (l *load) writeCycle(ctx context.Context) error {
	index := int(l.cycleCount.Add(1))
	identity := metadata{Name: fmt.Sprintf("written-%08d", index), Namespace: namespaceOf(index)}
	collection := mapsPath(identity.Namespace)
	creation, err := l.write(ctx, http.MethodPost, collection, identity, &l.creates)
	if err != nil {
		return err
	}
	l.writes[identity.Namespace].add(added, creation.Metadata)
	update, err := l.write(ctx, http.MethodPut, collection+"/"+identity.Name, creation.Metadata, &l.updates)
	if err != nil {
		return err
	}
	l.writes[identity.Namespace].add(modified, update.Metadata)

	start := time.Now()
	storedObject, err := l.get(ctx, identity)
	if err != nil {
		return err
	}
	l.gets.add(start)
	if storedObject.Metadata.Version != update.Metadata.Version || !maps.Equal(storedObject.Data, update.Data) {
		return fmt.Errorf("a read returns %+v after the write of %+v", storedObject.Metadata, update.Metadata)
	}
	return nil
}

// A write has the former version as its condition, so it takes effect once however often it is sent.
func (l *load) write(ctx context.Context, method, path string, former metadata, times *series) (object, error) {
	request := object{Metadata: former, Data: map[string]string{"payload": randomPayload()}}
	start := time.Now()
	request.Metadata.Annotations = map[string]string{sentAnnotation: start.Format(time.RFC3339Nano)}
	var result object
	err := l.retry(ctx, func() error { return l.api.call(ctx, method, path, &request, &result) })
	if statusOf(err) == http.StatusConflict {
		// Nobody else writes this object, so an attempt without an answer must have succeeded.
		result, err = l.get(ctx, former)
	}
	if err != nil {
		return object{}, err
	}
	if !maps.Equal(result.Metadata.Annotations, request.Metadata.Annotations) || !maps.Equal(result.Data, request.Data) {
		return object{}, fmt.Errorf("the write of %+v has resulted in %+v", request.Metadata, result.Metadata)
	}
	times.add(start)
	l.allWrites.add(start)
	return result, nil
}

// A read without a version goes to the storage.
func (l *load) get(ctx context.Context, identity metadata) (object, error) {
	var result object
	path := mapsPath(identity.Namespace) + "/" + identity.Name
	err := l.retry(ctx, func() error { return l.api.call(ctx, http.MethodGet, path, nil, &result) })
	return result, err
}

// Lists a namespace from the cache, which first asks the storage for its revision. The storage must have the same
// objects at that version.
func (l *load) listCycle(ctx context.Context) error {
	path := mapsPath(namespaceOf(rand.IntN(*namespaceCount)))
	start := time.Now()
	var wholeList page
	err := l.retry(ctx, func() (err error) {
		wholeList, err = l.api.page(ctx, path)
		return err
	})
	if err != nil {
		return err
	}
	l.cacheLists.add(start)
	fromCache := listing{versions: map[string]int64{}}
	for _, item := range wholeList.Items {
		fromCache.add(item.Metadata)
	}

	start = time.Now()
	var fromStorage listing
	err = l.retry(ctx, func() (err error) {
		fromStorage, err = l.api.listAt(ctx, path, wholeList.Metadata.Version)
		return err
	})
	if err != nil {
		return err
	}
	l.storageLists.add(start)
	if fromCache.preloadedCount != fromStorage.preloadedCount || !maps.Equal(fromCache.versions, fromStorage.versions) {
		return fmt.Errorf("the cache and the storage differ in %s:\n%+v\n%+v", path, fromCache, fromStorage)
	}
	return nil
}

// Repeats a request while kube-apiserver answers that it or its storage is unavailable.
func (l *load) retry(ctx context.Context, request func() error) error {
	var outcome error
	err := run.Until(ctx, "an answer of kube-apiserver", func(context.Context) error {
		outcome = request()
		if status := statusOf(outcome); status >= http.StatusInternalServerError || status == http.StatusTooManyRequests {
			l.retryCount.Add(1)
			return outcome
		}
		return nil
	})
	if err != nil {
		return err
	}
	return outcome
}
