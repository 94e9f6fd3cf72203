package rmbpeer;

import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.Socket;
import java.net.UnixDomainSocketAddress;
import java.nio.channels.Channels;
import java.nio.channels.SocketChannel;

/** Java offers a Unix socket only as a channel. This is the part of a Socket that Jedis uses. */
final class UnixSocket extends Socket {
  private final SocketChannel channel;

  UnixSocket(String path) throws IOException {
    channel = SocketChannel.open(UnixDomainSocketAddress.of(path));
  }

  @Override
  public InputStream getInputStream() {
    return Silence.limit(Channels.newInputStream(channel), this);
  }

  @Override
  public OutputStream getOutputStream() {
    return Silence.limit(Channels.newOutputStream(channel), this);
  }

  @Override
  public boolean isBound() {
    return true;
  }

  @Override
  public boolean isConnected() {
    return channel.isConnected();
  }

  @Override
  public void close() throws IOException {
    channel.close();
    super.close();
  }
}
