// Calls a member with the JDK's own HttpClient and WebSocket.

import module java.net.http;

void main() throws Exception {
  var authority = System.getenv("AUTHORITY");
  var put = "{\"key\":\"aw==\"}";
  var client = HttpClient.newHttpClient();
  var post = HttpRequest.newBuilder(URI.create("http://" + authority + "/v3/kv/put")).POST(HttpRequest.BodyPublishers.ofString(put));
  var get = HttpRequest.newBuilder(URI.create("http://" + authority + "/v2/keys/"));
  for (var request : List.of(post, get)) {
    IO.println(client.send(request.build(), HttpResponse.BodyHandlers.ofString()).body());
  }

  var answer = new CompletableFuture<String>();
  var listener = new WebSocket.Listener() {
    @Override
    public CompletionStage<?> onText(WebSocket socket, CharSequence text, boolean isLast) {
      answer.complete(text.toString());
      return null;
    }
  };
  client.newWebSocketBuilder().buildAsync(URI.create("ws://" + authority + "/v3/kv/put"), listener).get().sendText(put, true);
  IO.println(answer.get());
}
