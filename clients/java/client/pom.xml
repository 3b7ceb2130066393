<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>redislock</groupId>
    <artifactId>redislock-parent</artifactId>
    <version>0.13.0</version>
  </parent>
  <artifactId>redislock-client</artifactId>
  <name>redislock client</name>
  <description>Locks in a Redis or Valkey server that loads the redislock module, on Lettuce or Jedis</description>
  <properties>
    <module.name>redislock</module.name>
    <root>${project.basedir}/../../..</root>
  </properties>
  <dependencies>
    <dependency>
      <groupId>io.lettuce</groupId>
      <artifactId>lettuce-core</artifactId>
      <version>${lettuce.version}</version>
      <scope>provided</scope>
    </dependency>
    <dependency>
      <groupId>redis.clients</groupId>
      <artifactId>jedis</artifactId>
      <version>${jedis.version}</version>
      <scope>provided</scope>
    </dependency>
  </dependencies>
</project>
