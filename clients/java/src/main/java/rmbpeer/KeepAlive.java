package rmbpeer;

import java.io.IOException;
import java.net.Socket;
import java.net.SocketOption;
import java.util.Map;

/** Probes an idle connection, so that a firewall keeps it, and a dead host ends it within 8 s. */
final class KeepAlive {
  // By name, because a runtime may lack the module jdk.net, and a system these options.
  private static final Map<String, Integer> VALUES =
      Map.of("TCP_KEEPIDLE", 4, "TCP_KEEPINTERVAL", 1, "TCP_KEEPCOUNT", 4);

  private KeepAlive() {}

  static void enable(Socket socket) throws IOException {
    socket.setKeepAlive(true);
    for (SocketOption<?> option : socket.supportedOptions()) {
      if (VALUES.containsKey(option.name())) {
        set(socket, option);
      }
    }
  }

  private static <T> void set(Socket socket, SocketOption<T> option) throws IOException {
    socket.setOption(option, option.type().cast(VALUES.get(option.name())));
  }
}
