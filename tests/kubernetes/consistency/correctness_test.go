// Package consistency holds Quorate against Kubernetes' model of its storage, and runs Kubernetes' watch cache under faults.
package consistency

import (
	"context"
	"path"
	"strconv"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"k8s.io/apimachinery/pkg/api/apitesting"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/testing/correctness"
	"k8s.io/apiserver/pkg/storage/value/encrypt/identity"
	"k8s.io/utils/clock"

	. "quorate/tests/harness"
)

// TestCorrectness also runs on etcd, which shows that the storage is set up as the model expects.
func TestCorrectness(t *testing.T) {
	programs := Programs(t)
	for name, start := range map[string]func(*testing.T) *Server{
		"etcd":       func(t *testing.T) *Server { return Single(t, programs.Peer) },
		"one member": func(t *testing.T) *Server { return Single(t, programs.Server) },
		"a follower": func(t *testing.T) *Server { return StartCluster(t, programs.Server, 3).Followers()[0] },
	} {
		t.Run(name, func(t *testing.T) {
			client, err := kubernetes.New(clientv3.Config{Endpoints: []string{start(t).ClientURL}, DialTimeout: CallLimit})
			Must(t, err)
			t.Cleanup(func() { client.Close() })

			pods := storageOfPods(t, client)
			correctness.RunTestCorrectness(t.Context(), t, pods, "", keyOfPod, compaction(client.Client, pods))
		})
	}
}

func codecOfPods(t *testing.T) runtime.Codec {
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	Must(t, example.AddToScheme(scheme))
	Must(t, examplev1.AddToScheme(scheme))
	return apitesting.TestCodec(serializer.NewCodecFactory(scheme), examplev1.SchemeGroupVersion)
}

func storageOfPods(t *testing.T, client *kubernetes.Client) storage.Interface {
	codec, versioner := codecOfPods(t), storage.APIObjectVersioner{}
	compactor := etcd3.NewCompactor(client.Client, 0, clock.RealClock{}, nil)
	t.Cleanup(compactor.Stop)
	pods, err := etcd3.New(client, compactor, codec, func() runtime.Object { return &example.Pod{} },
		func() runtime.Object { return &example.PodList{} }, podOfKey, "", "/pods/", example.Resource("pods"),
		identity.NewEncryptCheckTransformer(), etcd3.NewDefaultLeaseManagerConfig(), etcd3.NewDefaultDecoder(codec, versioner), versioner)
	Must(t, err)
	t.Cleanup(pods.Close)
	return pods
}

func keyOfPod(object runtime.Object) (string, error) {
	pod := object.(*example.Pod)
	return path.Join("/pods", pod.Namespace, pod.Name), nil
}

func podOfKey(key string) (name, namespace string, err error) {
	return path.Base(key), path.Base(path.Dir(key)), nil
}

// compaction returns a function that compacts as the API server does, and waits until the storage knows.
func compaction(client *clientv3.Client, pods storage.Interface) func(context.Context, *testing.T, string) {
	var compactions int64
	return func(ctx context.Context, t *testing.T, resourceVersion string) {
		revision, err := strconv.ParseInt(resourceVersion, 10, 64)
		Must(t, err)
		compactions, _, _, err = etcd3.Compact(ctx, client, compactions, revision)
		Must(t, err)

		Eventually(t, ReadyLimit, "the compaction", func() error {
			if known := pods.CompactRevision(); known != revision {
				return Wanted("the storage knows %d of %d", known, revision)
			}
			return nil
		})
	}
}
