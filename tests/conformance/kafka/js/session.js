// The scenarios of scenarios.py by kafkajs: `node session.js BOOTSTRAP`.
const assert = require('node:assert/strict')
const { randomBytes } = require('node:crypto')
const { setTimeout: pause } = require('node:timers/promises')
const { CompressionTypes, ConfigResourceTypes, Kafka, logLevel } = require('kafkajs')

const CLIENT = 'kafkajs'
const TIMEOUT_MS = 20_000
const LARGE_BYTES = 900_000
const TOO_LARGE_BYTES = 2_000_000
const COORDINATOR_LOAD_IN_PROGRESS = 14
const FOR_EVER = [{ name: 'retention.ms', value: '-1' }]

const kafka = new Kafka({ brokers: process.argv[2].split(','), clientId: CLIENT, logLevel: logLevel.NOTHING })
const admin = kafka.admin()

async function waitFor(what, probe) {
  const deadline = Date.now() + TIMEOUT_MS
  while (!(await probe())) {
    assert(Date.now() < deadline, `not in time: ${what}`)
    await pause(50)
  }
}

async function createTopic(topic, numPartitions = 1, configEntries = []) {
  await admin.createTopics({ topics: [{ topic, numPartitions, replicationFactor: 3, configEntries }] })
  return topic
}

async function send(topic, messages, more = {}) {
  const producer = kafka.producer({ idempotent: true })
  await producer.connect()
  try {
    return await producer.send({ topic, messages, ...more })
  } finally {
    await producer.disconnect()
  }
}

// A member of a group that keeps what it reads, and knows its partitions.
async function join(groupId, topic, options = {}) {
  const consumer = kafka.consumer({ groupId, heartbeatInterval: 300, maxWaitTimeInMs: 200, ...options })
  const member = { consumer, found: [], partitions: [] }
  consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => {
    member.partitions = payload.memberAssignment[topic] ?? []
  })
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.run({
    autoCommit: false,
    eachMessage: async ({ partition, message }) => {
      member.found.push({ partition, ...message })
    },
  })
  return member
}

async function read(topic, count) {
  const member = await join(`readers-of-${topic}`.slice(0, 200), topic, { maxBytesPerPartition: 4_000_000 })
  await waitFor(`${count} records of ${topic}`, () => member.found.length >= count)
  await member.consumer.disconnect()
  return member.found
}

const scenarios = {
  async records() {
    const topic = await createTopic(`${CLIENT}-records`, 1, FOR_EVER)
    const [told] = await send(topic, [
      { key: 'key', value: 'value', timestamp: '1700000000001', headers: { a: ['1', '2'], empty: '' } },
      { key: null, value: '', timestamp: '1700000000002' },
      { key: '', value: null, timestamp: '1700000000003' },
    ])
    assert.deepEqual([told.partition, told.baseOffset], [0, '0'])
    const [first, second, third] = await read(topic, 3)
    assert.deepEqual([`${first.key}`, `${first.value}`, first.timestamp], ['key', 'value', '1700000000001'])
    assert.deepEqual([first.headers.a.map(String), `${first.headers.empty}`], [['1', '2'], ''])
    assert.deepEqual([second.key, `${second.value}`, second.offset], [null, '', '1'])
    assert.deepEqual([`${third.key}`, third.value, third.offset], ['', null, '2'])
  },

  // The other codecs are packages of others.
  async compression() {
    const topic = await createTopic(`${CLIENT}-compression`)
    const values = Array.from({ length: 50 }, (_, number) => `${number} `.repeat(100))
    for (const compression of [CompressionTypes.None, CompressionTypes.GZIP]) {
      await send(topic, values.map((value) => ({ value })), { compression })
    }
    assert.deepEqual((await read(topic, 100)).map((each) => `${each.value}`), [...values, ...values])
  },

  async large_messages() {
    const topic = await createTopic(`${CLIENT}-large`)
    const wide = await createTopic(`${CLIENT}-larger`, 1, [{ name: 'max.message.bytes', value: '3000000' }])
    const [large, tooLarge] = [randomBytes(LARGE_BYTES), randomBytes(TOO_LARGE_BYTES)]
    await send(topic, [{ value: large }])
    await assert.rejects(send(topic, [{ value: tooLarge }]), { type: 'MESSAGE_TOO_LARGE' })
    await send(wide, [{ value: tooLarge }])
    assert(large.equals((await read(topic, 1))[0].value))
    assert(tooLarge.equals((await read(wide, 1))[0].value))
  },

  async strange_names() {
    for (const name of [CLIENT, `.${CLIENT}`, `-_${CLIENT}..X`, CLIENT.padEnd(249, 'x')]) {
      await send(await createTopic(name), [{ value: 'x' }])
      assert.equal((await read(name, 1)).length, 1)
    }
    for (const name of [`${CLIENT} with spaces`, `${CLIENT}/slash`, CLIENT.padEnd(250, 'x'), `${CLIENT}ü`]) {
      await assert.rejects(createTopic(name), (error) => /INVALID_TOPIC/.test(error.errors?.[0]?.type ?? error.type))
    }
  },

  async times() {
    const topic = await createTopic(`${CLIENT}-times`, 1, FOR_EVER)
    await send(topic, [1000, 2000, 3000, 4000].map((each) => ({ value: 'x', timestamp: `${each}` })))
    for (const [asked, offset] of [[1, '0'], [2000, '1'], [2001, '2'], [4001, '4']]) {
      assert.deepEqual(await admin.fetchTopicOffsetsByTimestamp(topic, asked), [{ partition: 0, offset }])
    }
    assert.deepEqual(await admin.fetchTopicOffsets(topic), [{ partition: 0, offset: '4', high: '4', low: '0' }])
  },

  async commit() {
    const [topic, group] = [await createTopic(`${CLIENT}-commit`), `${CLIENT}-committers`]
    await send(topic, Array.from({ length: 10 }, (_, number) => ({ value: `${number}` })))
    const first = await join(group, topic)
    await waitFor('the first member reads', () => first.found.length === 10)
    await first.consumer.commitOffsets([{ topic, partition: 0, offset: '4' }])
    await first.consumer.disconnect()
    const second = await join(group, topic)
    await waitFor('the second member reads', () => second.found.length > 0)
    await second.consumer.disconnect()
    assert.equal(`${second.found[0].value}`, '4')
  },

  async rebalance() {
    const [topic, group] = [await createTopic(`${CLIENT}-rebalance`, 4), `${CLIENT}-rebalancers`]
    const [first, second] = await Promise.all([join(group, topic), join(group, topic)])
    await waitFor('two members share the partitions', () =>
      [first, second].every((each) => each.partitions.length === 2))
    assert.deepEqual([...first.partitions, ...second.partitions].sort(), [0, 1, 2, 3])
    await first.consumer.disconnect()
    await waitFor('one member has all partitions', () => second.partitions.length === 4)
    await second.consumer.disconnect()
  },

  async admin() {
    const [topic, group] = [await createTopic(`${CLIENT}-admin`, 2), `${CLIENT}-administered`]
    await admin.createPartitions({ topicPartitions: [{ topic, count: 3 }] })
    const { topics } = await admin.fetchTopicMetadata({ topics: [topic] })
    assert.deepEqual(topics[0].partitions.map((each) => each.replicas.length), [3, 3, 3])
    const resource = { type: ConfigResourceTypes.TOPIC, name: topic }
    const configEntries = [{ name: 'retention.ms', value: '12345' }]
    await admin.alterConfigs({ validateOnly: false, resources: [{ ...resource, configEntries }] })
    const { resources } = await admin.describeConfigs({ includeSynonyms: false, resources: [resource] })
    const [retention] = resources[0].configEntries.filter((each) => each.configName === 'retention.ms')
    assert.equal(retention.configValue, '12345')

    await send(topic, Array.from({ length: 5 }, () => ({ value: 'x', partition: 0 })))
    // It looks for the leader in what it knows already, and this makes it ask.
    await admin.fetchTopicOffsets(topic)
    await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: '3' }] })
    const member = await join(group, topic)
    await waitFor('what is left is read', () => member.found.length === 2)
    assert.equal(member.found[0].offset, '3')
    await member.consumer.commitOffsets([{ topic, partition: 0, offset: '4' }])
    await waitFor('the group is listed', async () => {
      try {
        return (await admin.listGroups()).groups.some((each) => each.groupId === group)
      } catch (error) {
        if (error.code !== COORDINATOR_LOAD_IN_PROGRESS) throw error
        return false
      }
    })
    const described = await admin.describeGroups([group])
    assert.deepEqual([described.groups[0].state, described.groups[0].members.length], ['Stable', 1])
    await member.consumer.disconnect()
    const [{ partitions }] = await admin.fetchOffsets({ groupId: group, topics: [topic] })
    assert.equal(partitions.find((each) => each.partition === 0).offset, '4')
    await admin.deleteGroups([group])
    await admin.deleteTopics({ topics: [topic] })
    assert(!(await admin.listTopics()).includes(topic))
  },
}

async function main() {
  await admin.connect()
  const results = {}
  for (const [name, play] of Object.entries(scenarios)) {
    try {
      await play()
      results[name] = 'ok'
    } catch (error) {
      results[name] = `${error.stack}\n${JSON.stringify(error)}`
    }
  }
  process.stdout.write(JSON.stringify(results), () => process.exit(0))
}

main()
