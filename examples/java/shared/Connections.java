// Connections for the plain Redis API. They fail after 8 s of silence, in either direction.
import redis.clients.jedis.JedisPooled;
import rmbpeer.Connector;

public class Connections {
    public static JedisPooled pool(String url) {
        return Connector.pool(url);
    }
}
